//! Reads the current maintenance, and the progress reports of imports and exports.
//!
//! *Maintenance* is a limited period for which one region is out of service.

use std::io;

use crate::model::proto::state::v1 as pb;
use crate::state::keys;
use crate::state::machine::members::maintenance::is_running;
use crate::state::query::view::View;

impl View {
    /// Returns the current maintenance and the milliseconds until it expires.
    pub fn maintenance(&self) -> io::Result<Option<(pb::MaintenanceRecord, u64)>> {
        let now_ms = self.log_time_ms()?;
        let record = self.cluster_record()?;
        let running = record
            .maintenance
            .filter(|window| is_running(window, now_ms));
        Ok(running.map(|window| {
            let remaining_ms = window.until_ms - now_ms;
            (window, remaining_ms)
        }))
    }

    /// Returns the region in maintenance if it should avoid being the leader. With `for_clients`,
    /// returns it only if clients should also be directed away from it.
    pub(crate) fn region_in_maintenance(&self, for_clients: bool) -> io::Result<Option<String>> {
        let running = self.maintenance()?.map(|(window, _)| window);
        // `aside` says what the region gives up: nothing, leadership, or also its clients.
        let aside = running.filter(|window| match window.aside() {
            pb::Aside::Not => false,
            pb::Aside::Lead => !for_clients,
            pb::Aside::All => true,
        });
        Ok(aside.map(|window| window.region))
    }

    /// Returns the name and latest progress report of each import and export.
    pub fn transfers(&self) -> io::Result<Vec<(String, pb::TransferRecord)>> {
        let stored = self.all(keys::TRANSFERS)?;
        let transfers = stored.iter().map(|(key, value)| {
            let name = String::from_utf8_lossy(&key[1..]).into_owned();
            Ok((name, value.decode()?))
        });
        transfers.collect()
    }
}
