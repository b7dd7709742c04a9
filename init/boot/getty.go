package boot

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/keeper"
)

// StatusNoLogin is the exit status of the role getty when nobody may log in on
// its terminal: it is not started again.
const StatusNoLogin = 3

// rootPoll is how often a terminal without a login looks for a shared root.
const rootPoll = time.Second

// ValidTerminal reports whether name can be that of a terminal in /dev.
func ValidTerminal(name string) bool {
	for _, c := range []byte(name) {
		if (c < 'a' || c > 'z') && (c < 'A' || c > 'Z') && (c < '0' || c > '9') {
			return false
		}
	}
	return name != "" && len(name) <= 32
}

// login is how a terminal is served.
type login struct {
	argv  []string // agetty(8), which takes the place of this process; nil: none
	shell bool     // whoever presses Enter is root
	why   string   // without either
}

// loginOf decides how the terminal is served. A shell without a password is given
// only where the kernel command line allows it, or where the machine has no
// passwords at all: a node whose root is in memory. exe, this program, is executed by
// agetty(8) as the role login.
func loginOf(tty, exe, agetty, loginProgram, passwd string, c CommandLine, inMemory bool) login {
	root := strings.HasPrefix(passwd, "root:") || strings.Contains(passwd, "\nroot:")
	mode, _ := c.Get("ssi.console")
	switch {
	case agetty != "" && loginProgram != "" && root:
		return login{argv: agettyArgs(agetty, tty, "-l", exe, "-o", "login -p -- \\u")}
	case mode == "shell", inMemory && !root:
		return login{shell: true}
	}
	return login{why: "a login needs agetty(8), login(1) and a root entry in /etc/passwd, " +
		"and at least one is missing; add it, or put ssi.console=shell on the kernel command line"}
}

// sharedLogin serves the terminal by the programs and users of the root that the process space has, and returns when
// the user has logged out.
func sharedLogin(ctx context.Context, log *slog.Logger, space Space, name string) error {
	// Before start uses up the link to PID 1: with that the role login may still enter, when somebody comes.
	if err := space.serves(ctx); err != nil {
		return err
	}
	tty, err := os.OpenFile("/dev/"+name, os.O_RDWR|unix.O_NOCTTY, 0)
	if err != nil {
		return err
	}
	defer func() { _ = tty.Close() }()
	argv := agettyArgs("/sbin/agetty", name)
	env := []string{"TERM=" + argv[len(argv)-1], "PATH=" + strings.Join(programDirs(), ":")}
	pid, err := space.start(ctx, log, argv, env, []uintptr{tty.Fd(), tty.Fd(), tty.Fd()})
	if err == nil {
		wait(pid)
	}
	return err
}

// agettyArgs is how agetty(8) serves a terminal.
func agettyArgs(program, tty string, more ...string) []string {
	argv := append([]string{program}, more...)
	if virtual(tty) {
		return append(argv, "--noclear", tty, "linux")
	}
	return append(argv, "--keep-baud", "115200,57600,38400,9600", tty, "vt220")
}

// virtual reports whether it is a virtual console: tty1 and so on.
func virtual(tty string) bool {
	n, ok := strings.CutPrefix(tty, "tty")
	return ok && n != "" && strings.Trim(n, "0123456789") == ""
}

// RunGetty is the role getty: it serves the terminal that its argument names until
// the user has logged out. It returns the exit status.
func RunGetty(log *slog.Logger, space Space, args []string) int {
	if len(args) != 1 || !ValidTerminal(args[0]) {
		log.Error("getty: one argument is needed, the name of a terminal such as ttyS0", "op", "getty")
		return 2
	}
	tty := args[0]
	space.awaitRoot(log)
	passwd, err := readLimited("/etc/passwd", 1<<20)
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		log.Error("getty", "op", "getty", "tty", tty, "err", err)
		return 1
	}
	exe, err := os.Executable()
	if err != nil {
		exe = "/sbin/ssi"
	}
	dirs := programDirs()
	c := readCommandLine(log)
	l := loginOf(tty, exe, find(dirs, "agetty"), find(dirs, "login"), passwd, c, InMemory())
	if mode, _ := c.Get("ssi.console"); mode != "shell" && space.Rooted != nil && space.Rooted() {
		err := sharedLogin(context.Background(), log, space, tty)
		if err == nil {
			return 0
		}
		log.Error("cannot offer a login in the shared root", "op", "getty", "tty", tty, "err", err)
	}
	switch {
	case l.argv != nil:
		term := l.argv[len(l.argv)-1]
		env := []string{"TERM=" + term, "PATH=" + strings.Join(dirs, ":")}
		for _, name := range []string{keeper.FDEnv, KmsgEnv} { // for the role login
			if v, ok := os.LookupEnv(name); ok {
				env = append(env, name+"="+v)
			}
		}
		err := unix.Exec(l.argv[0], l.argv, env)
		log.Error("cannot start agetty", "op", "getty", "tty", tty, "err", err)
		return 1
	case l.shell:
		if err := ownLogin(context.Background(), log, space, "/dev/"+tty, dirs); err != nil {
			log.Error("cannot run a shell on the console", "op", "getty", "tty", tty, "err", err)
			return 1
		}
		return 0
	}
	log.Warn("cannot offer a login on this terminal", "op", "getty", "tty", tty, "err", l.why)
	if !InMemory() || space.Rooted == nil {
		return StatusNoLogin
	}
	for !space.Rooted() { // a shared root may come, with users
		time.Sleep(rootPoll)
	}
	return 0
}

// ownLogin waits for Enter and starts a shell of root.
func ownLogin(ctx context.Context, log *slog.Logger, space Space, path string, dirs []string) error {
	argv, err := shell(dirs)
	if err != nil {
		return err
	}
	tty, err := os.OpenFile(path, os.O_RDWR|unix.O_NOCTTY, 0)
	if err != nil {
		return err
	}
	defer func() { _ = tty.Close() }()
	name, _ := os.Hostname()
	if _, err := fmt.Fprintf(tty, "\r\n%s: press Enter for a shell of root.\r\n", name); err != nil {
		return err
	}
	var b [1]byte // an open line may bring noise; only an end of line counts
	for b[0] != '\n' && b[0] != '\r' {
		n, err := tty.Read(b[:])
		if err != nil {
			return fmt.Errorf("read %s: %w", path, err)
		}
		if n == 0 {
			return fmt.Errorf("read %s: %w", path, io.EOF)
		}
	}
	pid, err := space.start(ctx, log, argv, shellEnv("vt220"), []uintptr{tty.Fd(), tty.Fd(), tty.Fd()})
	if err == nil {
		wait(pid)
		return nil
	}
	hereOnly(tty, log, err)
	return space.outside(ctx, tty, argv, shellEnv("vt220"))
}

// Terminals are those to log in on: of the active consoles, as
// /sys/class/tty/console/active lists them, at most 8. For tty0, whatever virtual
// console is in front, it is tty1.
func Terminals(active string) []string {
	var list []string
	for name := range strings.FieldsSeq(active) {
		if name == "tty0" {
			name = "tty1"
		}
		if ValidTerminal(name) && len(list) < 8 && !strings.Contains(" "+strings.Join(list, " ")+" ", " "+name+" ") {
			list = append(list, name)
		}
	}
	return list
}
