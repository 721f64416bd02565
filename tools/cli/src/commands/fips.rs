//! `flowstone fips`: which cryptographic module this build uses on this host.

use anyhow::bail;
use clap::Subcommand;
use serde_json::json;

use crate::Common;
use crate::failure::Failure;
use crate::output::done;

const EXAMPLES: &str = "\
Examples:
  flowstone fips status
  flowstone fips status --json

It loads and tests the module as flowstoned does at its start. A running node reports its module in the metric
flowstone_fips_approved. The certificate is that of the module, not of Flowstone.
The exit status is 0 only with a module whose certificate is known.";

/// `flowstone fips`.
#[derive(Subcommand, Debug)]
pub enum Fips {
    /// Test the FIPS module, and name it and its certificate
    #[command(after_help = EXAMPLES)]
    Status,
}

impl Fips {
    /// Does it.
    pub fn run(&self, common: &Common) -> anyhow::Result<()> {
        let Self::Status = self;
        let status = flowstone_tls::fips_status().map_err(Failure::Fips)?;
        let module = status.0;
        let facts = json!({
            "fips_build": module.is_some(),
            "approved": status.is_approved(),
            "module": module.map(|module| &module.name),
            "version": module.map(|module| &module.version),
            "certificate": module.and_then(|module| module.certificate),
            "kernel_fips_mode": is_kernel_in_fips_mode(),
        });
        let kernel = if is_kernel_in_fips_mode() { "on" } else { "off" };
        done(common.json, &facts, format!("{status}\nFIPS mode of the kernel: {kernel}"))?;
        if !status.is_approved() {
            bail!(
                "no module with a known certificate is in use; the package flowstone-fips has one"
            );
        }
        Ok(())
    }
}

/// The kernel encrypts the disks. It has this file only if it has such a mode.
fn is_kernel_in_fips_mode() -> bool {
    std::fs::read("/proc/sys/crypto/fips_enabled").is_ok_and(|text| text.starts_with(b"1"))
}
