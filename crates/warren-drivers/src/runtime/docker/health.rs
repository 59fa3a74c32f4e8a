//! The health check that an image defines with `HEALTHCHECK`.

use bollard::models::ImageConfig;
use std::time::Duration;
use warren_core::spec::{HealthCheck, INTERVAL_MIN, Probe};

/// Docker's default interval and timeout, which image authors rely on.
const DEFAULT_DURATION: Duration = Duration::from_secs(30);

/// The health check of an image. Absent if the image defines none.
pub(super) fn of_image(config: &ImageConfig) -> Option<HealthCheck> {
    let image_check = config.healthcheck.as_ref()?;
    let command = match image_check.test.as_deref()? {
        [kind, command @ ..] if kind == "CMD" && !command.is_empty() => command.to_vec(),
        [kind, line] if kind == "CMD-SHELL" => {
            let shell = config.shell.clone().filter(|shell| !shell.is_empty());
            let shell = shell.unwrap_or_else(|| vec!["/bin/sh".to_owned(), "-c".to_owned()]);
            shell.into_iter().chain([line.clone()]).collect()
        }
        _ => return None,
    };

    // Treat 0 as unset: Docker reports it for values that the image omits.
    let duration = |nanos: Option<i64>| {
        u64::try_from(nanos?).ok().filter(|nanos| *nanos > 0).map(Duration::from_nanos)
    };
    let retries = image_check.retries.and_then(|retries| u32::try_from(retries).ok());
    let defaults = HealthCheck::new(Probe::Exec { command });
    Some(HealthCheck {
        interval: duration(image_check.interval).unwrap_or(DEFAULT_DURATION).max(INTERVAL_MIN),
        timeout: duration(image_check.timeout).unwrap_or(DEFAULT_DURATION),
        start_period: duration(image_check.start_period),
        retries: retries.filter(|retries| *retries > 0).unwrap_or(defaults.retries),
        ..defaults
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use bollard::models::HealthConfig;

    fn image(test: &[&str]) -> ImageConfig {
        let test = Some(test.iter().map(|word| (*word).to_owned()).collect());
        let healthcheck = Some(HealthConfig { test, interval: Some(0), ..Default::default() });
        ImageConfig { healthcheck, ..Default::default() }
    }

    fn command(config: &ImageConfig) -> Option<Vec<String>> {
        match of_image(config)?.probe {
            Probe::Exec { command } => Some(command),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn the_health_check_of_an_image_is_read_as_docker_reads_it() {
        assert_eq!(command(&image(&["CMD", "pg_isready", "-q"])).unwrap(), ["pg_isready", "-q"]);
        let line = image(&["CMD-SHELL", "curl -f localhost || exit 1"]);
        let in_shell = ["/bin/sh", "-c", "curl -f localhost || exit 1"];
        assert_eq!(command(&line).unwrap(), in_shell);
        let bash = ImageConfig { shell: Some(vec!["bash".to_owned()]), ..line };
        assert_eq!(command(&bash).unwrap()[0], "bash");
        for none in [&["NONE"][..], &[], &["CMD"]] {
            assert_eq!(command(&image(none)), None, "{none:?}");
        }
        assert_eq!(command(&ImageConfig::default()), None);

        let mut given = image(&["CMD", "true"]);
        let check = of_image(&given).unwrap();
        assert_eq!(
            (check.interval, check.timeout, check.retries),
            (DEFAULT_DURATION, DEFAULT_DURATION, 3)
        );
        let defined = given.healthcheck.as_mut().unwrap();
        (defined.interval, defined.retries) = (Some(5_000_000_000), Some(1));
        let check = of_image(&given).unwrap();
        assert_eq!((check.interval, check.retries), (Duration::from_secs(5), 1));
    }
}
