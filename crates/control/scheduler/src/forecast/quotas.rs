//! What the ResourceQuotas of a namespace have left for more pods.
//!
//! The API server's dry run checks one pod; this counts all of them. Not here: what a pod uses (apimachinery::quota).

use apimachinery::amounts::Amounts;
use apimachinery::views::{View, corev1};
use apimachinery::{Value, kinds, meta, quota};

use crate::pod::Pod;

#[derive(Clone, Default)]
pub(super) struct Quotas(Vec<Quota>);

#[derive(Clone)]
struct Quota {
    namespace: String,
    name: String,
    scopes: Vec<Value>,
    left: Amounts,
}

impl Quotas {
    pub(super) fn add(&mut self, object: &Value) {
        let (meta, status) = (meta::of(object), corev1::ResourceQuota::of(object).status());
        self.0.push(Quota {
            namespace: meta.namespace().to_owned(),
            name: meta.name().to_owned(),
            scopes: quota::scopes(object),
            left: Amounts::read(status.hard().json()).above(&Amounts::read(status.used().json())),
        });
    }

    /// Counts a new pod, or says why it is refused.
    pub(super) fn take(&mut self, pod: &Pod) -> Result<(), String> {
        let counting = self.counting(pod);
        for (quota, used) in &counting {
            let Quota { name, left, .. } = &self.0[*quota];
            if let Some((resource, _)) = used.above(left).iter().find(|(_, excess)| !excess.is_zero()) {
                return Err(format!("the quota {name} has no more room for {resource}"));
            }
        }
        for (quota, used) in counting {
            self.0[quota].left = self.0[quota].left.above(&used);
        }
        Ok(())
    }

    pub(super) fn give_back(&mut self, pod: &Pod) {
        for (quota, used) in self.counting(pod) {
            self.0[quota].left.add(&used);
        }
    }

    /// The positions of the quotas that count the pod, each with what it uses of them.
    fn counting(&self, pod: &Pod) -> Vec<(usize, Amounts)> {
        let Some(pods) = kinds::find("", "v1", "pods") else { return Vec::new() };
        let quotas = self.0.iter().enumerate().filter(|(_, quota)| quota.namespace == pod.namespace);
        let usage = |(position, quota): (usize, &Quota)| {
            let object = pod.whole();
            let mut used = quota::usage(pods, &object, 0);
            used.retain(|name, _| quota.left.get(name).is_some());
            quota::is_in_scope(pods, &quota.scopes, &object).then_some((position, used))
        };
        quotas.filter_map(usage).collect()
    }
}
