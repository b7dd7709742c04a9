package world

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"os"
	"os/signal"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"ssi/init/boot"
	"ssi/internal/api"
	"ssi/internal/keeper"
	"ssi/internal/proc"
	"ssi/internal/sys"
	"ssi/service"
)

const (
	// heldFile keeps systemd from starting.
	heldFile = keeper.RunDir + "/world-held"
	// maxCrashes lives in a row may be shorter than shortLife. Each costs people their logins.
	maxCrashes = 3
	shortLife  = 10 * time.Minute
)

// Config is what the role needs.
type Config struct {
	Exe string // this program
	Log *slog.Logger
}

// Run is the role world; it returns its exit status when the machine ends.
func Run(c Config) int {
	told, cancel := signal.NotifyContext(context.Background(), unix.SIGTERM)
	defer cancel()
	ctx, cancel := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	defer wg.Wait()
	defer cancel()
	wg.Go(func() { service.Guard(ctx, func(err error) { c.Log.Warn("services", "op", "world", "err", err) }) })
	wg.Go(func() { c.takeOrders(ctx.Done()) })
	for crashes := 1; ; crashes++ {
		began := time.Now()
		var end outcome
		if err := sys.OnThread(func() (err error) { end, err = c.once(told); return err }); err != nil {
			Fail(c.Log, err)
			return 1
		}
		if told.Err() != nil {
			return 0
		}
		// A systemd that has not stopped in time loses its root, and takes the init daemon along before that can
		// report the ending by its status.
		if ending := cmp.Or(endingOf(end.first, end.init), keeper.Begun()); ending != 0 {
			if err := boot.EndMachine(ending, false); err != nil {
				c.Log.Error("cannot shut down the machine", "op", "world", "err", err)
			}
			<-told.Done()
			return 0
		}
		if time.Since(began) > shortLife {
			crashes = 1
		}
		c.crashed(end, crashes)
	}
}

// outcome is how a world has ended: its process 1, and its role init.
type outcome struct{ first, init unix.WaitStatus }

// endingOf is what a world wanted of the machine; 0: it has crashed. reboot(2) ends a PID namespace by signals.
func endingOf(first, init unix.WaitStatus) keeper.Ending {
	switch e := init.ExitStatus() - keeper.StatusEnding; {
	case e >= int(keeper.Halt) && e <= int(keeper.Kexec):
		return keeper.Ending(e)
	case first.Signal() == unix.SIGHUP:
		return keeper.Reboot
	case first.Signal() == unix.SIGINT:
		return keeper.PowerOff
	}
	return 0
}

// crashed says so, and keeps a systemd out of the next world that would end that one, too.
func (c Config) crashed(end outcome, crashes int) {
	next := "restarting it"
	if _, none := os.Lstat(service.SystemdSocket); none != nil || crashes >= maxCrashes {
		next = "fix the cause, then run `ssi services --start`"
		_ = os.WriteFile(heldFile, nil, 0o644) // else it is tried again
		time.Sleep(respawnTime)                // what ends the world may be something else
	}
	Fail(c.Log,
		fmt.Errorf("systemd exited (%v), which ended all programs on this node; "+
			"see `journalctl _PID=1` or `dmesg`; %s",
			proc.Describe(end.first), next))
}

// Resume has a systemd start that has crashed too often.
func Resume() error {
	err := os.Remove(heldFile)
	if errors.Is(err, fs.ErrNotExist) {
		return errors.New("systemd is not waiting to be restarted on this node; see `ssi status`")
	}
	return err
}

// once runs one world, from a thread that ends afterwards. It is told to end when ctx does.
func (c Config) once(ctx context.Context) (end outcome, err error) {
	if err := forget(); err != nil {
		c.Log.Warn("cannot clean up the previous systemd namespace", "op", "world", "err", err)
	}
	kind := "container"
	if sys.FirstPIDNamespace() {
		kind = keeper.WorldOfMachine
	}
	env := append(os.Environ(), keeper.WorldEnv+"="+kind)
	if err := unix.Unshare(unix.CLONE_FS | unix.CLONE_NEWNS | unix.CLONE_NEWPID); err != nil {
		return end, fmt.Errorf("create the service namespaces: %w", err)
	}
	r, w, err := os.Pipe()
	if err != nil {
		return end, err
	}
	defer func() { _ = r.Close() }()
	first, err := c.start(sys.Program{Argv: []string{"ssi", "world", ArgInside}, Env: env,
		Files: []int{0, 1, 2, int(w.Fd())}})
	_ = w.Close()
	if err != nil {
		return end, err
	}
	defer func() {
		_ = unix.Kill(first, unix.SIGKILL)
		end.first = await(first)
		if os.Remove(keeper.SyncHookMark) == nil && unix.Access(keeper.EndMark, unix.F_OK) != nil {
			unix.Sync() // a crash leaves the sync hook's inodes dirty, and the kernel would warn when it unmounts them
		}
	}()
	_, _ = io.Copy(io.Discard, r) // until it has mounted /proc
	init, err := c.start(sys.Program{Argv: []string{"ssi", "init"}, Env: env, Files: []int{0, 1, 2},
		PID: keeper.WorldPID})
	if err != nil {
		return end, err
	}
	if err := sys.OnThread(func() error { return keeper.NoteWorld(init) }); err != nil { // by the /proc outside
		c.Log.Warn("cannot record the systemd namespace", "op", "world", "err", err)
	}
	defer context.AfterFunc(ctx, func() { _ = unix.Kill(init, unix.SIGTERM) })()
	end.init = await(init)
	return end, keeper.NoteWorld(0)
}

// await waits for the end of a child.
func await(pid int) (ws unix.WaitStatus) {
	for {
		if _, err := unix.Wait4(pid, &ws, 0, nil); !errors.Is(err, unix.EINTR) {
			return ws
		}
	}
}

// start starts this program in the world, which ends with the calling thread.
func (c Config) start(p sys.Program) (int, error) {
	p.File = c.Exe
	p.Steps = []sys.Call{{Nr: unix.SYS_SETSID},
		{Nr: unix.SYS_PRCTL, Args: [6]uint64{unix.PR_SET_PDEATHSIG, uint64(unix.SIGKILL)}}}
	pid, pidfd, err := sys.Start(&p)
	if err != nil {
		return 0, fmt.Errorf("start %s: %w", c.Exe, err)
	}
	return pid, unix.Close(pidfd)
}

// forget removes what an earlier world has left.
func forget() (err error) {
	for _, old := range []string{"/run/systemd", service.RelaySocket, service.HereSocket,
		service.SystemdSocket, runsFile,
		api.RootMark, keeper.EndMark, filepath.Join(keeper.RunDir, keeper.Socket)} {
		err = errors.Join(err, os.RemoveAll(old))
	}
	var all []string
	_ = filepath.WalkDir(cgroupFS, func(path string, d fs.DirEntry, err error) error {
		if err == nil && d.IsDir() {
			all = append(all, path)
		}
		return nil // what goes meanwhile is no failure
	})
	for _, path := range slices.Backward(all) {
		_ = unix.Rmdir(path) // those that have no processes
	}
	return err
}
