// Package boot prepares a machine before the daemons start and cleans up at shutdown. It implements the subprocesses
// boot, getty, login and initctl. PID 1 runs them separately because their work may fail or hang: reading files,
// waiting for devices, running fsck(8).
//
// The boot subprocess (Run) executes a table of steps in order: the table initramfs before a switch to another root,
// and the table system in the final root. Each step has a timeout or shows its progress. A failed step is reported
// and skipped. A fatal failure opens a console shell that shows the reason, and the step is retried when the shell
// exits. All steps are idempotent, so PID 1 restarts boot after a crash. The phases and their times (Report) appear
// on the console and in ReportFile in the run directory. With ArgSave and ArgEnd, boot performs the shutdown steps:
// it saves the time and a random seed, disables swap, unmounts file systems and reports what keeps any of them busy.
//
// getty (RunGetty) executes agetty(8), which runs ssi's login (RunLogin) in place of login(1). If agetty, login(1)
// or the root account is missing, getty may instead wait for Enter and start a root shell. If the node daemon
// reports that the node is serving, both start a new session, which acquires the terminal, in the cluster's process
// space (Space). Otherwise, or after a timeout, the session starts outside the process space.
//
// initctl (RunInitctl) reads the sysvinit(8) FIFO, which the distribution's shutdown(8) and reboot(8) write to. Like
// logind, it also watches input devices that have a power key, and starts an orderly shutdown when the key is
// pressed. It reads only power key events and does not grab the devices, so a graphical session receives the events
// too.
//
// The kernel parameters are ssi.hostname=, ssi.swap=DEVICE,…, ssi.watchdog=SECONDS|off,
// ssi.power_button=poweroff|reboot|ignore, ssi.console=shell and ssi.emergency. root=, rootfstype=, rootflags=,
// rootdelay=, ro, rw, init=, quiet, emergency and fsck.mode=auto|force|skip have their usual meanings.
// ParseCommandLine makes the remaining parameters available to other packages.
//
// # Goroutines and locks
//
//	Space.start                   one enters the process space on a dedicated thread; awaited for up to enterTime,
//	                              and exits with the process
//	runner.attempt, within        one runs the step; awaited unless the step is stuck in the kernel
//	RunInitctl                    one watches the power buttons, with one more per open button; awaited
//	serveInitctl, buttons.watch   context.AfterFunc, which only closes a file
//
//	runner.mu     held while the report is updated or written; a leaf lock
//	buttons.mu    held while PID 1 is asked to shut down; taken before kmsgSink.mu
//	kmsgSink.mu   held while a log line is written
//
// # Limits
//
// See the max… constants and the timeouts in the step tables.
//
// The boot subprocess must never serve requests or keep running after startup. No subprocess may make a login depend
// on the cluster, credit a random seed twice, or mount read-write a file system that fsck(8) rejected. A shell
// without a password may be offered only on a console, and only with ssi.console=shell or in an in-memory root file
// system that has no root account.
package boot
