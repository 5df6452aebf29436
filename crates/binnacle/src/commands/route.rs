//! `binnacle route`: sets, removes and lists the routes of Services.
//!
//! Not here: their format (crates/api/rehearsal), following them (crates/apiserver/storage).

use anyhow::{Result, ensure};
use apimachinery::meta;
use kubeclient::{Client, Transport};
use rehearsal::routes::{self, HOLDER, Route};
use terminal::say;

use crate::cli::rehearsal::{RouteAction, Routing};
use crate::kubeconfig;
use crate::rehearse::route::{holders, set};

pub(crate) async fn run(Routing { action, access }: Routing) -> Result<()> {
    let config = kubeconfig::choose(access.kubeconfig.as_deref(), access.context.as_deref())?;
    let client = Client::new(
        Transport::connect_like_kubectl(kubeconfig::endpoint(&config, access.context.as_deref())?)?,
        "binnacle",
    );
    match action {
        RouteAction::Service { service: (namespace, name), mut route, insecure_skip_tls_verify } => {
            if let Route::To { verifies, .. } = &mut route {
                *verifies &= !insecure_skip_tls_verify;
            }
            set(&client, &routes::key(&namespace, &name), Some(route)).await?;
            say(&format!("service {namespace}/{name}: {}", describe(route)));
            if client
                .api("", "v1", "services")
                .namespace(&namespace)
                .get(&name)
                .await
                .is_err_and(|error| error.is_not_found())
            {
                say("no such Service exists yet");
            }
        }
        RouteAction::Simulated { choice } => {
            set(&client, routes::DEFAULT, Some(choice.into())).await?;
            say(&format!("webhooks of simulated pods: {}", describe(choice.into())));
        }
        RouteAction::Remove { service: (namespace, name) } => {
            let (key, holder) =
                (routes::key(&namespace, &name), holders(&client).get_opt(HOLDER).await?.unwrap_or_default());
            ensure!(
                routes::get(meta::of(&holder), &key).is_some(),
                "service {namespace}/{name} has no route"
            );
            set(&client, &key, None).await?;
            say(&format!("service {namespace}/{name}: route removed"));
        }
        RouteAction::List => {
            let holder = holders(&client).get_opt(HOLDER).await?.unwrap_or_default();
            let own = routes::of_services(meta::of(&holder))
                .map(|(name, route)| (format!("service {name}"), route));
            let default = routes::get(meta::of(&holder), routes::DEFAULT);
            let all = own.chain(default.map(|route| ("webhooks of simulated pods".to_owned(), route)));
            let lines: Vec<String> =
                all.map(|(what, route)| format!("{what}: {}", describe(route))).collect();
            say(&if lines.is_empty() { "no routes".to_owned() } else { lines.join("\n") });
        }
    }
    Ok(())
}

fn describe(route: Route) -> String {
    match route {
        Route::Fail => "not skipped".to_owned(),
        Route::Skip => "skipped".to_owned(),
        Route::To { address, verifies: true } => format!("calls go to {address}"),
        Route::To { address, verifies: false } => format!("calls go to {address}, with any certificate"),
    }
}
