// Runs a third-party server on loopback for a test.

import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { connect } from 'node:net';
import { freePorts, until } from '../cluster.mjs';

/** The offset, in a range of ports, of one that no cluster uses. */
const PORT_OFFSET = 9;

export const daemonPort = async () => await freePorts(PORT_OFFSET) + PORT_OFFSET;

const listens = port => new Promise(resolve => {
  const socket = connect(port, '127.0.0.1', () => (socket.destroy(), resolve(true))).on('error', () => resolve(false));
});

/** Starts `program`, and waits until it listens on `port`. Returns its `log` so far, and a function that kills it. */
export async function startDaemon(program, args, port) {
  const child = spawn(program, args, { stdio: ['ignore', 'ignore', 'pipe'] });
  await once(child, 'spawn');
  const exited = once(child, 'exit');
  const daemon = { log: '', stop: () => (child.kill('SIGKILL'), exited) };
  child.stderr.on('data', text => daemon.log += text);
  await until(`${program} to listen`, () => {
    if (child.exitCode !== null) throw new Error(`${program} exited: ${daemon.log}`);
    return listens(port);
  }).catch(async error => {
    await daemon.stop();
    throw error;
  });
  return daemon;
}
