//! Finds a volume's settings in the specs of the services that mount it.

use crate::objects::service::Service;
use crate::objects::volume::Volume;
use crate::spec::{AppName, PAUSE_DEFAULT, VolumeName, VolumeSettings};
use crate::state::State;
use std::sync::Arc;
use std::time::Duration;

impl State {
    /// The settings of the oldest service that has some. If an app owns the volume, only its own
    /// services count, so that another can't turn off its backups.
    #[must_use]
    pub fn volume_settings(&self, name: &VolumeName) -> VolumeSettings {
        self.declared_settings(name).cloned().unwrap_or_else(|| VolumeSettings::new(name.clone()))
    }

    pub(in crate::state) fn declared_settings(&self, name: &VolumeName) -> Option<&VolumeSettings> {
        let owner = self.volume(name).and_then(|volume| volume.app.as_ref());
        self.services_with(name)
            .filter(|service| owner.is_none() || service.app.as_ref() == owner)
            .find_map(|service| service.spec.settings_of(name))
    }

    /// The limit for a pause that these volumes share.
    pub fn max_pause<'v>(&self, names: impl IntoIterator<Item = &'v VolumeName>) -> Duration {
        let limits = names.into_iter().filter_map(|name| self.volume_settings(name).max_pause);
        limits.min().unwrap_or(PAUSE_DEFAULT)
    }

    /// An error says why Warren doesn't copy a volume on its own.
    pub(in crate::state) fn check_copyable(&self, volume: &Volume) -> Result<(), &'static str> {
        let name = &volume.name;
        let mut mounts = self.services_with(name).flat_map(|service| &service.spec.template.mounts);
        let has_driver_opts =
            mounts.any(|mount| mount.kind.may_be(name) && !mount.driver_opts.is_empty());

        if volume.node.is_none() || has_driver_opts {
            Err("it isn't a plain local volume")
        } else if volume.used.is_none() {
            Err("no task has used it yet")
        } else if self.services_with(name).next().is_none() {
            Err("no service mounts it")
        } else {
            Ok(())
        }
    }

    /// The app that owns a volume or, as for an adopted one, that mounts it.
    #[must_use]
    pub fn app_of<'s>(&'s self, volume: &'s Volume) -> Option<&'s AppName> {
        volume
            .app
            .as_ref()
            .or_else(|| self.services_with(&volume.name).find_map(|service| service.app.as_ref()))
    }

    /// The services whose specs mount a volume.
    pub fn services_with(&self, name: &VolumeName) -> impl Iterator<Item = &Arc<Service>> {
        self.services()
            .filter(move |service| !service.deleting && service.spec.template.may_mount(name))
    }
}
