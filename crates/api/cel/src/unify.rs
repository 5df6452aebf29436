//! Unification: checks whether a value of one type is accepted where another type is expected, and resolves type
//! variables.

use crate::types::Type;

/// The resolved type variables. Each is bound once, and later only to more general types.
#[derive(Default)]
pub(crate) struct Bindings {
    bound: Vec<Option<Type>>,
    /// Changes to undo if an attempt fails
    trail: Vec<(usize, Option<Type>)>,
}

impl Bindings {
    pub(crate) fn fresh(&mut self) -> Type {
        self.bound.push(None);
        Type::Unknown(self.bound.len() - 1)
    }

    /// Whether all types in `given` match those in `wanted`. A failed attempt changes nothing.
    pub(crate) fn fit_all<'t>(&mut self, pairs: impl Iterator<Item = (&'t Type, &'t Type)>) -> bool {
        self.trail.clear();
        for (wanted, given) in pairs {
            if !self.assign(wanted, given) {
                for (number, before) in std::mem::take(&mut self.trail).into_iter().rev() {
                    self.bound[number] = before;
                }
                return false;
            }
        }
        true
    }

    pub(crate) fn fits(&mut self, wanted: &Type, given: &Type) -> bool {
        self.fit_all(std::iter::once((wanted, given)))
    }

    fn bind(&mut self, number: usize, to: Type) {
        self.trail.push((number, self.bound[number].replace(to)));
    }

    fn assign(&mut self, a: &Type, b: &Type) -> bool {
        if let Type::Unknown(number) = b {
            return self.learn(*number, a);
        }
        if let Type::Unknown(number) = a {
            return self.learn(*number, b);
        }
        if a.is_dyn_or_error() || b.is_dyn_or_error() {
            return true;
        }
        match (a, b) {
            (Type::Null, other) | (other, Type::Null) => matches!(
                other,
                Type::Null
                    | Type::Optional(_)
                    | Type::Named(_)
                    | Type::Object(_)
                    | Type::Built(_)
                    | Type::Duration
                    | Type::Timestamp
            ),
            (Type::List(a), Type::List(b)) | (Type::Optional(a), Type::Optional(b)) => self.assign(a, b),
            (Type::Map(a), Type::Map(b)) => self.assign(&a.0, &b.0) && self.assign(&a.1, &b.1),
            (Type::Type(_), Type::Type(_)) => true,
            (a, b) => a.is_same(b),
        }
    }

    /// Follows bindings between type variables to the last one.
    fn last(&self, mut number: usize) -> usize {
        while let Some(Type::Unknown(next)) = &self.bound[number] {
            number = *next;
        }
        number
    }

    fn learn(&mut self, number: usize, type_: &Type) -> bool {
        if matches!(type_, Type::Unknown(other) if self.last(*other) == self.last(number)) {
            return true;
        }
        if let Some(known) = self.bound[number].clone() {
            if known.is_same(type_) {
                return true;
            }
            if !self.assign(type_, &known) {
                return false;
            }
            let general = if is_less_specific(type_, &known) { type_.clone() } else { known };
            if !self.is_inside(number, &general) {
                self.bind(number, general);
            }
            return true;
        }
        if self.is_inside(number, type_) {
            return false;
        }
        self.bind(number, type_.clone());
        true
    }

    /// Whether a type variable occurs in a type. Then it cannot be bound to that type.
    fn is_inside(&self, number: usize, type_: &Type) -> bool {
        match type_ {
            Type::Unknown(other) if *other == number => true,
            Type::Unknown(other) => {
                self.bound[*other].as_ref().is_some_and(|bound| self.is_inside(number, bound))
            }
            Type::List(inner) | Type::Optional(inner) | Type::Type(inner) => self.is_inside(number, inner),
            Type::Map(both) => self.is_inside(number, &both.0) || self.is_inside(number, &both.1),
            _ => false,
        }
    }

    /// Replaces all resolved type variables. With `last`, the others become `dyn`.
    pub(crate) fn resolve(&self, type_: &Type, last: bool) -> Type {
        match type_ {
            Type::Unknown(number) => match &self.bound[*number] {
                Some(bound) => self.resolve(bound, last),
                None if last => Type::Dyn,
                None => type_.clone(),
            },
            Type::List(inner) => Type::list(self.resolve(inner, last)),
            Type::Optional(inner) => Type::optional(self.resolve(inner, last)),
            Type::Type(inner) => Type::type_of(self.resolve(inner, last)),
            Type::Map(both) => Type::map(self.resolve(&both.0, last), self.resolve(&both.1, last)),
            other => other.clone(),
        }
    }
}

/// Whether every value of type `b` also has type `a`.
pub(crate) fn is_less_specific(a: &Type, b: &Type) -> bool {
    match (a, b) {
        (Type::Dyn | Type::Unknown(_), _) => true,
        (_, Type::Dyn | Type::Unknown(_)) => false,
        (Type::List(a), Type::List(b)) | (Type::Optional(a), Type::Optional(b)) => is_less_specific(a, b),
        (Type::Map(a), Type::Map(b)) => is_less_specific(&a.0, &b.0) && is_less_specific(&a.1, &b.1),
        (Type::Type(_), Type::Type(_)) => true,
        (a, b) => a.is_same(b),
    }
}

/// Replaces the type letters of a declaration.
pub(crate) fn instantiate(type_: &Type, of: &mut impl FnMut(char) -> Type) -> Type {
    match type_ {
        Type::Param(letter) => of(*letter),
        Type::List(inner) => Type::list(instantiate(inner, of)),
        Type::Optional(inner) => Type::optional(instantiate(inner, of)),
        Type::Type(inner) => Type::type_of(instantiate(inner, of)),
        Type::Map(both) => Type::map(instantiate(&both.0, of), instantiate(&both.1, of)),
        other => other.clone(),
    }
}
