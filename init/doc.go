// Package pid1 is the role init: process 1 of a node (a package named init
// cannot be imported).
//
// It mounts what every program expects, runs the role boot, which makes the machine ready (package boot), then starts
// the roles mount, spawn and node, a getty for each console and the Services, and restarts each with back-off, under
// PIDs that are of no node's window, reaps every process, keeps file descriptors for them across their restarts, and
// ends the machine in order. On a machine that has another init, or in a PID namespace, it does so without what
// concerns the machine: there is no role boot and no getty; where it is not process 1 it is a subreaper that touches
// no mounts, ends by exiting, and takes the roles with it however it ends. Users' programs, which it knows by their
// cgroup, end before the roles when it is told to end. When it is killed they stay. As a service of systemd it has
// the files that it keeps kept there, too (outlive): they come back to the next one, and its roles serve the programs
// again. Without them the next one ends the programs first. A place has one init: who comes second finds the file of
// the first locked (claim), says so and changes nothing.
//
// The roles cfs and iod run only where the node role asks for them. Each is started anew when its pulse stops, which
// may be long before it can be reaped (pulse.go).
//
// Where the services of the distribution run, process 1 has one role, world. In its PID namespace there is another
// role init, which has all the others, and ends them after the services; its exit status says how the machine is to
// end.
//
// An upgrade has two steps. First the roles are started from the new program, and from this one again if they fail
// (trial.go). Then this process executes it, and leaves it its children, files and links (reexec.go); so it does on
// keeper.SigReexec.
//
// Everything that parses or may hang is in the role boot. It asks by the keeper's
// connection for the little that only process 1 can do: executing the init of
// a new root (switchRoot), feeding the hardware watchdog, ending the machine. If it crashes
// it is tried again, then it gives an emergency shell, then the machine goes on
// without it. At the end it is run twice more: when the users' processes have ended, to
// save the time and a random seed, and as the last process, to unmount.
//
// The end: the users' processes get SIGTERM, later SIGKILL, while all roles serve them;
// the node role hands its disks over; the role cfs has what they wrote stored;
// the node role leaves the cluster; time and seed are saved; the other roles end; swap
// and file systems are let go, what cannot be unmounted is named on the console; the
// root is remounted read-only; the watchdog is disarmed; reboot(2), or the loaded kernel (kexec). Each has a time
// limit (shutdown.go).
//
// Signals that ask for it have the meanings of systemd(1): SIGRTMIN+3 halt, +4 power off,
// +5 reboot, +6 kexec; SIGINT, which is Ctrl-Alt-Del, reboot; SIGPWR power off. Only where
// halt(8) is that of BusyBox SIGTERM, SIGUSR1 and SIGUSR2 are its reboot, halt and poweroff.
// A supervisor, from outside of the PID namespace or where this is not process 1, ends it
// by SIGTERM. No other signal that is sent ends it; faults, which the kernel tells from
// those (si_code, see sigaction(2)), are panics. The requests of sysvinit's FIFO and the
// presses of the power button come by the role initctl (boot.RunInitctl), which is one
// of the Services.
//
// On a machine of its own it logs to the kernel's log, and so do the roles
// (boot.RoleLog), which show on the console what the operator must see; the standard
// streams are the console.
//
// # Goroutines and locks
//
// It is small so that it cannot fail.
//
//	Run            owns the state (roles, start, watchdog, shutdown), and is the only one that forks and reaps
//	watchChildren, readSignals   tell it what there is to reap, and what signals ask for; they end with the process
//	link.read      one for each life of a role: takes its messages; link.close waits
//	link.report    one for each life of the role node: sends it exits; link.close waits
//	the pulse      one for each life of cfs and iod: waits for its end; the role's end waits
//	acceptLinks    maxLogins, where services run: serve who lets a login in; they end with the process
//	pauseLinks     one, before an execution; it waits
//	the last sync  writes the file systems at the end, waited for up to syncTime
//
// They share with Run only store and ring, each under a lock of its own, which is held while nothing blocks and the
// other one is not taken.
//
// # Limits
//
// keeper.MaxFiles kept files, of which logins leave keeper.Reserved to the roles, keeper.MaxExits exit reports (older
// ones are dropped and counted), one pending request of a role, 8 consoles, maxFailures lives of a role boot that
// crashes.
//
// It must never touch a mount of the cluster, read anything from the network,
// wait for the node role, wait for a terminal, panic (every step recovers, logs and goes
// on), return from Run on a machine (a kernel panic), or grow.
package pid1
