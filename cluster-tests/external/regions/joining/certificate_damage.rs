//! The part of the damage matrix that covers a node's certificate files.

use super::machines::Machines;
use super::{TIMEOUT, client};
use crate::harness::client::Image;
use crate::harness::damage::Damage;
use crate::harness::is_long_run;
use crate::harness::wait::eventually;

/// Waits until machine `i` can push, which needs its peers if it has any.
async fn wait_until_served(machines: &Machines, i: usize, name: &str) {
    let (client, image) = (client(machines, i), Image::small(name));
    eventually(name, TIMEOUT, || async {
        (client.push("damaged/peer", "v1", &image).await.ok()? == 201).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn damaged_certificate_files_are_replaced() {
    let damages = if is_long_run() {
        &Damage::ALL[..]
    } else {
        &[Damage::Delete]
    };
    for regions in [1, 3] {
        let mut machines = Machines::new(regions, &[]);
        let mut command = machines.bootstrap();
        machines.wait_voters(0, 1).await;
        for i in 1..regions {
            command = machines.join_command(0, i);
            machines.start(i, &command);
            machines.wait_voters(i, i + 1).await;
        }
        let victim = regions - 1;
        let dir = machines.data_dir(victim).join("peer");
        for name in ["cert.pem", "ca.pem"] {
            for damage in damages {
                let case = format!("{damage:?} of {name} in {regions} regions");
                assert!(damage.apply(&dir.join(name)));
                wait_until_served(&machines, victim, &format!("running after {case}")).await;
                machines.stop(victim);
                machines.start(victim, &command);
                wait_until_served(&machines, victim, &format!("started after {case}")).await;
                machines.wait_voters(0, regions).await;
            }
        }

        machines.stop(victim);
        Damage::Truncate.apply(&dir.join("key.pem"));
        let args: Vec<&str> = command.iter().map(String::as_str).collect();
        let refused = machines.run(victim, &args);
        let advice = String::from_utf8_lossy(&refused.stderr).into_owned();
        let line = advice
            .split('`')
            .find_map(|part| part.strip_prefix("sudo "));
        let moved = machines.shell(victim, line.expect(&advice)).status();
        assert!(moved.unwrap().success());
        machines.start(victim, &command);
        wait_until_served(&machines, victim, "started with a new key").await;
        machines.wait_voters(0, regions).await;
    }
}
