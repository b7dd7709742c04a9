package world

import (
	"errors"
	"fmt"
	"log/slog"
	"os"
	"os/signal"
	"path/filepath"
	"strconv"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/hostguard"
	"ssi/internal/keeper"
	"ssi/internal/proc"
	"ssi/internal/sys"
	"ssi/internal/whole"
)

// Arguments that make the role process 1 of the world.
const (
	ArgInside = "inside" // see Inside
	ArgEnded  = "ended"  // see Ended; a verb of systemd-shutdown(8) follows
)

// Whose root the services live in.
const (
	RootOwn    = "own"    // that of this machine alone
	RootServed = "served" // that of this machine, which others have, too
	RootTaken  = "taken"  // that of another machine: only what belongs on every node runs
	// RootAdopted: the services are those of the init of the machine (Adopt), and ssi.toml tells the rest.
	RootAdopted = "adopted"
)

const (
	cgroupFS   = "/sys/fs/cgroup"
	searchPath = "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
	// runsFile is there while process 1 has the services.
	runsFile  = keeper.RunDir + "/world-runs"
	startPoll = 100 * time.Millisecond
	// toldFD is closed by Inside when the role init may start.
	toldFD     = 3
	maxSignals = 64 // that wait
)

// Root is where the services are to run.
type Root struct {
	Kind  string // RootOwn, RootServed or RootTaken
	Exe   string // this program there
	There func() bool
	// Enter puts the calling thread into the mount namespace of people.
	Enter func(*keeper.Client) error
}

// Inside is process 1 of a world before systemd is, or in its place. It returns only if it cannot be that.
func Inside(log *slog.Logger, root func() Root) error {
	if os.Getpid() != 1 {
		return errors.New("only the system starts this, as PID 1 of a namespace")
	}
	signals := catchAll()
	if err := mountProc("proc"); err != nil {
		return err
	}
	_ = unix.Close(toldFD)
	go func() { // it ends with this program
		Fail(log, sys.OnThread(func() error { return begin(log, root()) }))
	}()
	reap(signals)
	return nil
}

// catchAll keeps signals from ending this process.
func catchAll() <-chan os.Signal {
	signals := make(chan os.Signal, maxSignals)
	signal.Notify(signals)
	return signals
}

// reap does what a process 1 has to: it collects the orphans, and passes on who asks for the end of the machine.
func reap(signals <-chan os.Signal) {
	for s := range signals {
		if n, _ := s.(unix.Signal); n >= keeper.Halt.Signal() || n == unix.SIGINT || n == unix.SIGPWR {
			_ = unix.Kill(keeper.WorldPID, n)
		}
		for pid := 1; pid > 0; {
			pid, _ = unix.Wait4(-1, nil, unix.WNOHANG, nil)
		}
	}
}

// begin starts the services when it is time to, and returns only if that fails.
func begin(log *slog.Logger, root Root) error {
	for !root.There() || exists(heldFile) || exists(keeper.EndMark) ||
		!exists(filepath.Join(keeper.RunDir, keeper.Socket)) {
		time.Sleep(startPoll)
	}
	keep, err := keeper.Dial(log)
	if err != nil { // it did not listen yet
		time.Sleep(respawnTime)
		if keep, err = keeper.Dial(log); err != nil {
			return err
		}
	}
	if err = unix.Unshare(unix.CLONE_FS); err == nil {
		err = root.Enter(keep)
	}
	if err = errors.Join(err, keep.Close()); err != nil {
		return err
	}
	systemd, err := systemdIn("")
	var entries []string
	if errors.Is(err, ErrNoSystemd) && root.Kind != RootTaken { // else all nodes would run them, on the same data
		text, _ := whole.Read("/etc/inittab", maxInittab) // without one, err says what is missing
		entries = respawned(string(text))
	}
	if err != nil && len(entries) == 0 {
		return err
	}
	if err := layMounts(); err != nil {
		return err
	}
	if len(entries) > 0 {
		return respawn(entries)
	}
	return become(systemd, root)
}

// become executes systemd, from the calling thread.
func become(systemd string, root Root) error {
	if err := errors.Join(prepareRun(root.Exe, root.Kind), offerOrders(root.Exe, ""), write(runsFile, "", 0o644),
		unix.Prctl(unix.PR_SET_PDEATHSIG, uintptr(unix.SIGKILL), 0, 0, 0)); err != nil { // a new thread has none
		return err
	}
	if versionIn(filepath.Dir(systemd)) != 0 { // it may not know of DefaultOOMScoreAdjust=
		beOrdinary()
	}
	argv := []string{"/sbin/init", "--show-status=no", "--log-target=journal-or-kmsg"} // as on a machine
	if root.Kind == RootTaken {
		// the disks of fstab(5) are those of the node that serves the root
		argv = append(argv, "fstab=no")
	}
	proc.DefaultSignals()
	err := unix.Exec(systemd, argv, []string{"container=ssi", "TERM=linux", searchPath})
	return errors.Join(fmt.Errorf("execute %s: %w", systemd, err), os.Remove(runsFile))
}

// beOrdinary gives up the protection from the out-of-memory killer, which services would inherit.
func beOrdinary() { _ = os.WriteFile("/proc/self/oom_score_adj", []byte("0"), 0) }

// Ended is process 1 of a world after systemd has stopped the services: it has the role init end the rest. First it
// leaves the root of people, which may have to be unmounted while this is still a node.
func Ended(verb string) error {
	if os.Getpid() != 1 {
		return errors.New("only the system starts this, as PID 1 of a namespace")
	}
	init := "/proc/" + strconv.Itoa(keeper.WorldPID)
	if !sameMounts("/proc/self", init) {
		_ = sys.OnThread(func() error { // if that fails, the machine ends all the same
			if err := enterMounts(keeper.WorldPID); err != nil {
				return err
			}
			return unix.Exec(init+"/exe", []string{"ssi", "world", ArgEnded, verb}, nil)
		})
	}
	signals := catchAll()
	if err := unix.Kill(keeper.WorldPID, keeper.EndingNamed(verb).Signal()); err != nil {
		return err
	}
	reap(signals)
	return nil
}

// layMounts gives the calling thread a mount namespace that shares all mounts with the one it has, now and later, but
// for the plain /proc.
func layMounts() error {
	// What covers a copy of /proc, as in a chroot, must not cover that of all.
	if err := errors.Join(unix.Mount("", "/", "", unix.MS_REC|unix.MS_SHARED, ""),
		unix.Mount("", "/proc", "", unix.MS_REC|unix.MS_SLAVE, ""), unix.Unshare(unix.CLONE_NEWNS)); err != nil {
		return fmt.Errorf("share mounts between users and services: %w", err)
	}
	// Debian's initramfs has forbidden programs there, such as generators. Where it is no mount, nobody has.
	_ = unix.Mount("", "/run", "", unix.MS_REMOUNT|unix.MS_BIND|unix.MS_NOSUID|unix.MS_NODEV, "")
	return mountProc(proc.OfServices)
}

// mountProc covers /proc with the plain one of the world, in this mount namespace alone. To unmount it would do so in
// the others, too. In a container, the host's settings stay read-only.
func mountProc(source string) error {
	protected := hostguard.Protected()
	err := unix.Mount("", "/proc", "", unix.MS_REC|unix.MS_PRIVATE, "")
	if err == nil {
		err = unix.Mount(source, "/proc", "proc", unix.MS_NOSUID|unix.MS_NODEV|unix.MS_NOEXEC, "")
	}
	if err == nil && protected {
		err = hostguard.ProtectProc()
	}
	if err != nil {
		return fmt.Errorf("mount /proc: %w", err)
	}
	return nil
}

func exists(path string) bool {
	_, err := os.Lstat(path)
	return err == nil
}
