/**
 * Keeps SIGHUP, SIGUSR1 and SIGUSR2 from their default effects. SIGUSR1 would open the debugger of
 * Node.js, which every user of the machine could use to run code in this process. The other two
 * would end the process. Node.js itself ignores SIGPIPE.
 */
export function handleSignals(onHangUp: () => void, onIgnored: (signal: string) => void): void {
  process.on("SIGHUP", onHangUp);
  for (const signal of ["SIGUSR1", "SIGUSR2"]) {
    process.on(signal, () => {
      // An option such as --heapsnapshot-signal may have given the signal a meaning.
      if (process.listenerCount(signal) === 1) {
        onIgnored(signal);
      }
    });
  }
}
