//! `warren service scale`

use crate::client::{Client, ClientArgs, change, service_error};
use crate::commands::Run;
use crate::commands::accept::AcceptArgs;
use crate::commands::service::shared_volumes;
use crate::error::{Error, Result};
use crate::output;
use crate::progress::{self, Goal, WaitArgs};
use clap::Args;
use warren_core::time::millis;
use warren_wire::v1;

/// Change the number of tasks of a service
#[derive(Args, Debug)]
#[command(after_help = examples!("warren service scale web 5", "warren service scale web=5 api=2", "warren service scale web 8 --for 2h"))]
pub struct Scale {
    /// SERVICE NUMBER, or SERVICE=NUMBER for each service
    #[arg(required = true, value_name = "SERVICE=N", allow_negative_numbers = true)]
    what: Vec<String>,
    /// Suspend the autoscaling of the service for this long
    #[arg(long = "for", value_name = "TIME", value_parser = crate::flags::parse::duration)]
    span: Option<std::time::Duration>,
    #[command(flatten)]
    accept: AcceptArgs,
    #[command(flatten)]
    wait: WaitArgs,
}

impl Run for Scale {
    async fn run(self, client: &ClientArgs) -> Result {
        let wanted = wanted(&self.what)?;
        let client = client.connect().await?;

        let mut goals = Vec::new();
        for (name, replicas) in wanted {
            let goal = self.scale(&client, name, replicas).await?;
            goals.push((name, goal));
        }

        let wait = self.wait.with_shared_timeout();
        for (name, goal) in goals {
            progress::wait(&client, name, goal, &wait).await?;
        }
        Ok(())
    }
}

impl Scale {
    async fn scale(&self, client: &Client, name: &str, replicas: u32) -> Result<Goal> {
        let mut message = v1::ScaleServiceRequest {
            service_id: name.to_owned(),
            replicas,
            expect_generation: 0,
            for_ms: self.span.map_or(0, millis),
            accept: self.accept.names(),
        };
        let call = async |message| {
            client.services().scale_service(change(message)?).await.map_err(service_error)
        };
        let response = self.accept.send(&mut message, call).await?;
        let service = response.into_inner().service.unwrap_or_default();

        if let Some(warning) = shared_volumes::warning(None, Some(&service)) {
            output::say(warning);
        }
        Ok(Goal::of(&service))
    }
}

fn wanted(args: &[String]) -> Result<Vec<(&str, u32)>> {
    match args {
        [name, count] if !name.contains('=') => Ok(vec![(name.as_str(), number(count)?)]),
        [_, _, _, ..] if !args.iter().any(|arg| arg.contains('=')) => {
            Err(Error::usage("several services need SERVICE=N each")
                .hint("write it as in `warren service scale web=5 api=2`"))
        }
        args => args.iter().map(|arg| pair(arg)).collect(),
    }
}

fn pair(arg: &str) -> Result<(&str, u32)> {
    match arg.split_once('=') {
        Some((name, count)) if !name.is_empty() => Ok((name, number(count)?)),
        _ => Err(Error::usage(format!("{arg:?} does not say how many"))
            .hint("write `warren service scale web 5` or `warren service scale web=5 api=2`")),
    }
}

fn number(text: &str) -> Result<u32> {
    crate::flags::replicas(text).map_err(Error::usage)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_forms_parse_and_mistakes_are_rejected() {
        let read = |words: &[&str]| {
            let words: Vec<String> = words.iter().map(ToString::to_string).collect();
            let read = wanted(&words).map_err(|failure| failure.to_string())?;
            Ok::<_, String>(read.iter().map(|(name, n)| format!("{name}:{n}")).collect::<Vec<_>>())
        };
        assert_eq!(read(&["web", "5"]).unwrap(), ["web:5"]);
        assert_eq!(read(&["web=5", "api=0"]).unwrap(), ["web:5", "api:0"]);
        for wrong in [&["web"][..], &["web", "-1"], &["web=x"], &["=5"], &["a=1", "b", "3"]] {
            assert!(read(wrong).is_err(), "{wrong:?}");
        }
        assert!(read(&["y", "2", "web", "1"]).unwrap_err().contains("SERVICE=N"));
        assert!(read(&["web=100000"]).unwrap_err().contains("50000"));
    }
}
