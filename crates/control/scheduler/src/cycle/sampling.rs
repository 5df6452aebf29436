//! Runs the plugins of an attempt once more, so that the caller can time each of them.

use super::Attempt;
use crate::plugins::ExtensionPoint;
use crate::rejection::status;

/// Gets the plugin, the extension point, and a function that runs it and returns its status.
type Measure<'m> = dyn FnMut(&'static str, ExtensionPoint, &mut dyn FnMut() -> &'static str) + 'm;

impl Attempt<'_> {
    /// Filters run on the first node that can run the pod and on the first one that cannot, scores on the former.
    pub(crate) fn rerun_plugins(&self, measure: &mut Measure<'_>) {
        let (fits, rejected) = (self.feasible.first(), self.rejected.first().map(|rejected| &rejected.node));
        for plugin in self.plugins.iter().filter(|plugin| plugin.filters || plugin.scores) {
            if let Some(enabled) = self.profile.plugins.iter().find(|one| one.plugin.name() == plugin.name) {
                measure(plugin.name, ExtensionPoint::PreFilter, &mut || {
                    status(enabled.plugin.prepare(self.pod, self.cluster).err().as_ref())
                });
            }
            for node in fits.into_iter().chain(rejected).filter(|_| plugin.filters) {
                measure(plugin.name, ExtensionPoint::Filter, &mut || {
                    status(plugin.state.filter(node).err().as_ref())
                });
            }
            for node in fits.into_iter().filter(|_| plugin.scores) {
                measure(plugin.name, ExtensionPoint::Score, &mut || {
                    let _score = plugin.state.score(node);
                    status(None)
                });
            }
        }
    }
}
