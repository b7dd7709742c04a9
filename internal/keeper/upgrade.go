package keeper

import (
	"cmp"
	"encoding/binary"
	"os"
	"os/signal"
	"path/filepath"
	"strconv"
	"time"

	"golang.org/x/sys/unix"
)

const (
	// ExeEnv names the variable with the path at which ssi is installed.
	ExeEnv = "SSI_EXE"
	// TrialEnv names the one that tells a role of Client.Try: it is TrialOn, or says why that has failed.
	TrialEnv = "SSI_TRIAL"
	// TrialOn is for a role that is being tried.
	TrialOn = "on"
	// TrialTime is how long PID 1 waits for Client.Reexec after Client.Ready.
	TrialTime = 30 * time.Second

	// StateFormat is the version of what PID 1 leaves to the program that it executes.
	StateFormat = 1

	// StoreFormat is the version of all that rexecd and iod leave to their next start. Increase it when a new daemon
	// cannot resume from what an old one has stored.
	StoreFormat = "2"

	// SigReexec has PID 1 execute what is installed: SIGRTMIN+25 of systemd(1).
	SigReexec = unix.Signal(34 + 25)
	// SigRetire asks a role to end as soon as nobody loses anything by that.
	SigRetire = unix.SIGUSR2
)

// Exe is the path at which ssi is installed. The file there may be another one than that of this process.
func Exe() string {
	if path := os.Getenv(ExeEnv); path != "" {
		return path
	}
	own, _ := os.Executable() // there is no /proc
	return cmp.Or(own, "/sbin/ssi")
}

// Runs reports whether the program of a process is the file at a path.
func Runs(pid int, path string) bool {
	its, err1 := os.Stat("/proc/" + strconv.Itoa(pid) + "/exe")
	file, err2 := os.Stat(path)
	return err1 == nil && err2 == nil && os.SameFile(its, file)
}

// Retired gets a value when the role is sent SigRetire.
func Retired() <-chan os.Signal {
	asked := make(chan os.Signal, 1)
	signal.Notify(asked, SigRetire)
	return asked
}

// handoverName is a symbolic link in the run directory, to the StoreFormat of the daemons that PID 1 will start. It
// does not exist if that is unknown, as during a trial.
const handoverName = "store-format"

// SetHandover tells retired daemons whether their successors will run this program.
func SetHandover(runDir string, certain bool) error {
	path := filepath.Join(runDir, handoverName)
	if err := os.RemoveAll(path); err != nil || !certain {
		return err
	}
	return os.Symlink(StoreFormat, path)
}

// CanHandOver reports whether the successor of a retired daemon can resume from what that has stored.
func CanHandOver(runDir string) bool {
	format, _ := os.Readlink(filepath.Join(runDir, handoverName))
	return format == StoreFormat
}

// Try has PID 1 kill this process, the node role, and start it from the file at Exe. When that calls Ready, which it
// must within limit, the other roles follow once they hold nothing. If it does not, or one of them ends before Reexec,
// PID 1 starts all of them from its own file again.
func (c *Client) Try(limit time.Duration) error {
	_, err := c.ask(OpTry, string(binary.BigEndian.AppendUint32(nil, uint32(limit.Milliseconds()))), nil)
	return err
}

// Reexec ends such a trial: PID 1 executes that file itself.
func (c *Client) Reexec() error {
	_, err := c.ask(OpReexec, "", nil)
	return err
}
