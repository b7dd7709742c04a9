// Package pid1 implements init, PID 1 of a node. (A Go package named init cannot be imported.) Identifiers call a
// daemon or subprocess a role.
//
// Init mounts the basic file systems and runs the boot subprocess to prepare the machine (package boot). It then
// starts the mount, spawn, rexecd and node daemons, a getty per console and the Services, and restarts each with
// backoff. Their PIDs lie outside every node's PID range. Init also reaps all processes, stores the daemons' file
// descriptors across restarts, and shuts the machine down.
//
// The cfs and iod daemons run only if the node daemon requests them. Each is restarted when its liveness pipe closes
// (pulse.go), which may be long before it can be reaped. Any daemon is restarted when its heartbeats stop (hang.go).
//
// Anything that parses input or may hang runs in the boot subprocess. It uses the connection of the file descriptor
// store (package keeper) to request what only PID 1 can do: execute the init of a new root (switchRoot), feed the
// hardware watchdog, and shut down. If boot crashes, init retries it, then has it open an emergency shell, and
// finally continues without it. Boot runs twice more at shutdown: after the user processes exit, to save the time
// and a random seed, and as the last process, to unmount.
//
// When ssi is the machine's init, it logs to the kernel log and its standard streams are the console. The daemons
// log there too (boot.RoleLog), and print messages for the operator on the console.
//
// # Running with another init
//
// Under another init or in a PID namespace, init does not manage the machine and runs neither boot nor getty. If it
// is not PID 1, it acts as a subreaper, changes no mounts and shuts down by exiting; the daemons always terminate
// with it. An orderly shutdown terminates the user processes, identified by their cgroup, before the daemons. If
// init is killed, the user processes survive. As a systemd service, init copies its stored descriptors to systemd's
// store (outlive), so the next instance recovers them and its daemons serve those processes again. Without the
// descriptors, the next instance first terminates the processes. Only one init may use a run directory: a second
// finds the lock file held (claim), reports that and changes nothing.
//
// If the node runs the distribution's services, PID 1 supervises only the world daemon, which creates the systemd
// namespace. A second init in that PID namespace runs the other daemons and stops them after the services. Its exit
// status selects the kind of shutdown.
//
// # Upgrade
//
// An upgrade has two steps. First init starts the daemons from the new binary, and reverts to the old binary if they
// fail (trial.go). Then init executes the new binary, which inherits its children, files and daemon connections
// (reexec.go). keeper.SigReexec also triggers the second step.
//
// # Shutdown
//
// Each step has a timeout (shutdown.go):
//
//   - User processes receive SIGTERM and later SIGKILL, while all daemons still serve them.
//   - The node daemon hands over its disks.
//   - The cfs daemon flushes the data that the processes wrote.
//   - The node daemon leaves the cluster.
//   - The time and the random seed are saved, and the other daemons exit.
//   - Swap is disabled and file systems are unmounted; busy ones are listed on the console.
//   - The root is remounted read-only and the watchdog is disarmed, unless the machine reboots.
//   - Init calls reboot(2) or starts the loaded kernel (kexec).
//
// Signals follow systemd(1): SIGRTMIN+3 halts, +4 powers off, +5 reboots and +6 runs kexec; SIGINT (Ctrl-Alt-Del)
// reboots; SIGPWR powers off. SIGTERM, SIGUSR1 and SIGUSR2 mean reboot, halt and poweroff only if halt(8) is
// BusyBox's. A supervisor stops init with SIGTERM, either from outside the PID namespace or when init is not PID 1.
// No other signal sent by a process terminates init. Faults, distinguished by si_code (see sigaction(2)), become
// panics. Requests on the sysvinit FIFO and power button presses arrive through initctl (boot.RunInitctl), one of
// the Services.
//
// # Goroutines and locks
//
// Init is kept small because it must not fail.
//
//	Run            owns the state (daemons, startup, watchdog, shutdown); the only goroutine that forks and reaps
//	watchChildren  notifies Run of children to reap; exits with the process
//	readSignals    passes signal requests to Run; exits with the process
//	link.read      one per daemon instance; receives its messages; link.close waits for it
//	link.report    one per node daemon instance; sends it exit reports; link.close waits for it
//	liveness pipe  one per cfs or iod instance; detects its death; awaited when the daemon exits
//	acceptLinks    maxLogins goroutines, if services run; serve login helpers; exit with the process
//	pauseLinks     starts one before a re-exec and waits for it
//	final sync     syncs the file systems at shutdown; awaited for up to syncTime
//
// These goroutines share only store and ring with Run. Each of the two has its own lock, which is never held while
// blocking or together with the other.
//
// # Limits
//
// Init stores keeper.MaxFiles files, of which keeper.Reserved are reserved for daemons and unavailable to logins,
// and keeper.MaxExits exit reports (older reports are dropped and counted). It allows one pending request per
// daemon, 8 consoles, and maxFailures runs of a crashing boot subprocess.
//
// Init must never access a cluster mount, read from the network, wait for the node daemon or a terminal, panic
// (every step recovers, logs and continues), return from Run as a machine's PID 1 (the kernel would panic), or grow.
package pid1
