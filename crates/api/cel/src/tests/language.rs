//! The language without objects and schemas.

use super::{evaluate, same};
use crate::program::{COST_MAX, Environment};
use crate::types::Type;
use crate::value::{Failure, Value};

/// Expressions with an equal expression or `error`. Most are from the language's conformance tests.
const CONFORMANCE: &str = include_str!("conformance.txt");

#[test]
fn expressions_have_the_values_that_the_specification_says() {
    let mut problems = Vec::new();
    for line in CONFORMANCE.lines().filter(|line| !line.starts_with('#')) {
        let Some((source, wanted)) = line.split_once("  =>  ") else { continue };
        let fine = match wanted {
            "error" => evaluate(source).is_err(),
            wanted => same(source, wanted) == Ok(true),
        };
        if !fine {
            problems.push(format!("{source}  =>  {wanted}, but: {:?}", evaluate(source)));
        }
    }
    assert!(problems.is_empty(), "{} problems\n{}", problems.len(), problems.join("\n"));
}

#[test]
fn every_declared_function_can_run() {
    const BY_EVAL: &[&str] =
        &["_?_:_", "_&&_", "_||_", "_==_", "_!=_", "@not_strictly_false", "_[_]", "_[?_]", "or", "orValue"];
    let missing = crate::library::names()
        .into_iter()
        .filter(|name| !BY_EVAL.contains(name) && crate::library::implementation(name).is_none());
    assert_eq!(missing.collect::<Vec<_>>(), [""; 0]);
}

#[test]
fn refusals_say_what_and_where_as_upstream_does() {
    let table = [
        (
            "'a' > 5",
            "ERROR: <input>:1:5: found no matching overload for '_>_' applied to '(string, int)'\n | 'a' > 5\n | ....^",
        ),
        ("x", "ERROR: <input>:1:1: undeclared reference to 'x' (in container '')\n | x\n | ^"),
        ("[1, 'a']", "ERROR: <input>:1:5: expected type 'int' but found 'string'\n | [1, 'a']\n | ....^"),
        ("1 && true", "ERROR: <input>:1:1: expected type 'bool' but found 'int'\n | 1 && true\n | ^"),
        (
            "1.size()",
            "ERROR: <input>:1:7: found no matching overload for 'size' applied to 'int.()'\n | 1.size()\n | ......^",
        ),
        (
            "1 +",
            "ERROR: <input>:1:4: Syntax error: mismatched input '<EOF>' expecting {'[', '{', '(', '.', '-', '!', 'true', 'false', 'null', NUM_FLOAT, NUM_INT, NUM_UINT, STRING, BYTES, IDENTIFIER}\n | 1 +\n | ...^",
        ),
        ("1 2", "ERROR: <input>:1:3: Syntax error: extraneous input '2' expecting <EOF>\n | 1 2\n | ..^"),
        ("(1", "ERROR: <input>:1:3: Syntax error: missing ')' at '<EOF>'\n | (1\n | ..^"),
        (
            "f(1 2)",
            "ERROR: <input>:1:5: Syntax error: extraneous input '2' expecting ')'\n | f(1 2)\n | ....^",
        ),
        (
            "[1 2",
            "ERROR: <input>:1:4: Syntax error: mismatched input '2' expecting {']', ','}\n | [1 2\n | ...^",
        ),
        ("'a'.", "ERROR: <input>:1:5: Syntax error: no viable alternative at input '.'\n | 'a'.\n | ....^"),
        (
            "'%d'.format(['a'])",
            "ERROR: <input>:1:14: error during formatting: decimal clause can only be used on integers, was given string\n | '%d'.format(['a'])\n | .............^",
        ),
        ("has(1)", "ERROR: <input>:1:5: invalid argument to has() macro\n | has(1)\n | ....^"),
        (
            "'a'.matches('(')",
            "ERROR: <input>:1:13: invalid matches argument\n | 'a'.matches('(')\n | ............^",
        ),
        ("true\n && 1", "ERROR: <input>:2:5: expected type 'bool' but found 'int'\n |  && 1\n | ....^"),
    ];
    for (source, why) in table {
        let error = Environment::new().compile(source).unwrap_err();
        assert_eq!(error.to_string(), format!("compilation failed: {why}"), "{source}");
    }
}

#[test]
fn failures_are_named() {
    let table = [
        ("1 / 0", "division by zero"),
        ("1 % 0", "modulus by zero"),
        ("9223372036854775807 + 1", "integer overflow"),
        ("{'a': 1}.b", "no such key: b"),
        ("[1][5]", "index out of bounds: 5"),
        ("dyn(1) + 'a'", "no such overload"),
        ("optional.none().value()", "optional.none() dereference"),
        ("[].max()", "max called on empty list"),
    ];
    for (source, why) in table {
        assert_eq!(evaluate(source), Err(why.to_owned()), "{source}");
    }
}

#[test]
fn functions_of_kubernetes_work() {
    let table = [
        "[1, 2, 3].sum() == 6 && [3, 1].min() == 1 && ['a', 'b'].isSorted() && [1, 2, 2].lastIndexOf(2) == 2",
        "'a1b22'.find('[0-9]+') == '1' && 'a1b22'.findAll('[0-9]+') == ['1', '22'] && 'a1b2'.findAll('[0-9]', 1) == ['1']",
        "url('https://a.b:80/c%20d?x=1').getHost() == 'a.b:80' && url('https://a.b/c').getEscapedPath() == '/c'",
        "url('https://a.b?x=1&x=2').getQuery()['x'] == ['1', '2'] && !isURL('a b')",
        "quantity('1Gi').isGreaterThan(quantity('500Mi')) && quantity('1500m').asApproximateFloat() == 1.5",
        "quantity('50k').add(20).asInteger() == 50020 && !quantity('1500m').isInteger() && isQuantity('1') && !isQuantity('x')",
        "ip('192.168.0.1').family() == 4 && isIP('::1') && !isIP('1.2') && ip('127.0.0.1').isLoopback()",
        "cidr('10.0.0.0/8').containsIP('10.1.2.3') && cidr('10.0.0.0/8').containsCIDR('10.1.0.0/16')",
        "cidr('192.168.1.5/24').masked() == cidr('192.168.1.0/24') && cidr('::1/128').prefixLength() == 128",
        "!format.dns1123Label().validate('a-b').hasValue() && format.dns1123Label().validate('A').hasValue()",
        "format.named('uuid').value().validate('x').value() == ['does not match the UUID format']",
        "semver('1.2.3').isLessThan(semver('1.10.0')) && semver('v1.0', true).major() == 1 && !isSemver('1')",
        "sets.contains([1, 2, 3], [2]) && sets.equivalent([1, 2], [2, 1, 1]) && !sets.intersects([1], [2])",
        "[3, 1, 2].sort() == [1, 2, 3] && ['bb', 'a'].sortBy(x, x.size()) == ['a', 'bb'] && lists.range(3) == [0, 1, 2]",
        "[[1], [2, 3]].flatten() == [1, 2, 3] && [1, 2, 1].distinct() == [1, 2] && [1, 2, 3].slice(1, 2) == [2]",
        "{'a': 1, 'b': 2}.all(k, v, v > 0) && {'a': 1}.transformMap(k, v, v + 1) == {'a': 2}",
        "[1, 2].transformList(i, v, i + v) == [1, 3] && ['a'].transformMapEntry(i, v, {v: i}) == {'a': 0}",
        "cel.bind(x, 2, x * x) == 4 && optional.of(1).optMap(x, x + 1).value() == 2",
        "timestamp('2024-01-01T00:00:00Z').getHours('+02:00') == 2 && duration('90m').getHours() == 1",
        "'%d %s'.format([1, 'a']) == '1 a' && '%e %f'.format([3.14, 1234567.5]) == '3.140000×10⁰⁰ 1,234,567.500000'",
        "[].sortBy(x, x) == [] && timestamp('9999-12-31T23:59:59Z') > timestamp('2024-01-01T00:00:00+01:00')",
        "'%s has %d of %.1f'.format([dyn('a'), dyn(2), dyn(1.25)]) == 'a has 2 of 1.2'",
    ];
    for source in table {
        assert_eq!(evaluate(source), Ok("Bool(true)".to_owned()), "{source}");
    }
}

#[test]
fn nesting_is_bounded() {
    let deep = [
        format!("{}1{}", "(".repeat(100_000 / 2 - 1), ")".repeat(100_000 / 2 - 1)),
        format!("1{}", "+1".repeat(40_000)),
        format!("a{}", ".a".repeat(40_000)),
        format!("{}1{}", "[".repeat(300), "]".repeat(300)),
    ];
    for source in deep {
        let error = Environment::new().declare("a", Type::Dyn).compile(&source).unwrap_err().to_string();
        assert!(error.contains("recursion"), "{}", &error[..100.min(error.len())]);
    }
    let wide = format!("true{}", " && true".repeat(10_000));
    assert_eq!(evaluate(&wide), Ok("Bool(true)".to_owned()));
}

/// Without a limit, each of these would need too much time or memory.
#[test]
fn expensive_expressions_are_cut_off() {
    let mut doubled = "size(a)".to_owned();
    let mut lists = "size(a)".to_owned();
    for _ in 0..60 {
        doubled = format!("cel.bind(a, a + a, {doubled})");
        lists = format!("cel.bind(a, a + a, {lists})");
    }
    let table = [
        "lists.range(1000000000000).size()".to_owned(),
        "lists.range(1000).all(a, lists.range(1000).all(b, lists.range(1000).all(c, a + b + c >= 0)))"
            .to_owned(),
        format!("cel.bind(a, dyn('0123456789'), {doubled})"),
        format!("cel.bind(a, dyn([1, 2, 3]), {lists})"),
        "lists.range(100000).distinct().size()".to_owned(),
        "cel.bind(a, lists.range(9000).map(i, 'aaaaaaaaaa').join(), a.replace('', a).size())".to_owned(),
        "lists.range(10000).map(i, 'a'.matches('((a{100}){10}' + string(i) + ')')).size()".to_owned(),
    ];
    for source in table {
        let program = Environment::new().compile(&source).unwrap();
        let outcome = program.run(&[], COST_MAX);
        assert!(matches!(outcome.value, Err(Failure::CostLimit)), "{}: {:?}", &source[..60], outcome.value);
    }
}

#[test]
fn declared_variables_may_have_any_type() {
    let environment = Environment::new().declare("object", Type::Dyn).declare("params", Type::Dyn);
    let program = environment.compile("object.spec.replicas <= params.most && !has(object.spec.x)").unwrap();
    let (object, params) =
        (serde_json::json!({ "spec": { "replicas": 3 } }), serde_json::json!({ "most": 5 }));
    let value = |json| Some(crate::value::of_json(json, None, false).unwrap());
    let outcome = program.run(&[value(&object), value(&params)], COST_MAX);
    assert!(matches!(outcome.value, Ok(Value::Bool(true))), "{:?}", outcome.value);
}
