package boot

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/whole"
)

// noShellTime is how long the start pauses where no shell may be given.
const noShellTime = time.Minute

// password is what /etc/shadow says of root.
type password int

const (
	noDatabase password = iota // there is no file, or no root in it
	unset                      // empty, or locked: root never logs in by password
	usable
)

// rootPassword reads shadow(5).
func rootPassword(shadow string) password {
	for line := range strings.Lines(shadow) {
		f := strings.Split(strings.TrimSpace(line), ":")
		if len(f) < 2 || f[0] != "root" {
			continue
		}
		if f[1] == "" || strings.HasPrefix(f[1], "!") || strings.HasPrefix(f[1], "*") {
			return unset
		}
		return usable
	}
	return noDatabase
}

// rescue is the program that gives root a shell on the console: sulogin(8) if
// root has a password, or any shell. Where root has a password that nothing here can
// ask for, there is none.
func rescue(dirs []string, shadow string) ([]string, error) {
	if rootPassword(shadow) == usable {
		if program := find(dirs, "sulogin"); program != "" {
			return []string{program}, nil
		}
		return nil, errors.New("root has a password, and sulogin(8), which would ask for it, is not installed")
	}
	return shell(dirs)
}

// shell finds a shell.
func shell(dirs []string) ([]string, error) {
	for _, name := range []string{"bash", "sh"} {
		if program := find(dirs, name); program != "" {
			return []string{program, "-i"}, nil
		}
	}
	if program := find(dirs, "busybox"); program != "" {
		return []string{program, "sh", "-i"}, nil
	}
	return nil, errors.New("there is no bash, sh or busybox")
}

// terminalCommand returns a command that runs as the leader of a new session on a terminal.
func terminalCommand(ctx context.Context, tty *os.File, argv, env []string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, argv[0], argv[1:]...)
	cmd.Stdin, cmd.Stdout, cmd.Stderr = tty, tty, tty
	cmd.Env, cmd.Dir = env, "/"
	cmd.WaitDelay = graceTime
	cmd.SysProcAttr = &unix.SysProcAttr{Setsid: true, Setctty: true, Ctty: 0}
	return cmd
}

// onTerminal runs a program with a terminal of its own and waits for its end.
func onTerminal(ctx context.Context, tty *os.File, argv []string, env []string) error {
	cmd := terminalCommand(ctx, tty, argv, env)
	err := cmd.Run()
	if cmd.ProcessState != nil {
		return nil // how a shell ends is its user's business
	}
	return err
}

// shellEnv is the environment of a shell of root. Where it has a shared root and process 1 one in memory, systemctl(1)
// takes that for a chroot, and does nothing, unless it is told not to.
func shellEnv(term string) []string {
	return []string{"HOME=/root", "USER=root", "LOGNAME=root", "SHELL=/bin/sh", "TERM=" + term,
		"SYSTEMD_IGNORE_CHROOT=1",
		"PATH=" + strings.Join(programDirs(), ":")}
}

// emergency says why the start cannot go on and gives root a shell on the
// console. It returns when that has ended.
func (b *boot) emergency(ctx context.Context, step string, why error) {
	p := b.o.Out
	line := func(format string, args ...any) { _, _ = fmt.Fprintf(p, format+"\r\n", args...) }
	line("")
	line("Boot stopped at %q: %s", step, cut(why.Error()))
	shadow, _ := readLimited("/etc/shadow", 1<<20)
	argv, err := rescue(b.path, shadow)
	var tty *os.File
	if err == nil {
		tty, err = os.OpenFile(b.o.Console, os.O_RDWR|unix.O_NOCTTY, 0)
	}
	if err == nil {
		line("Starting a shell. Leave it (exit or Ctrl-D) to retry %q, or run `ssi reboot`.", step)
		err = onTerminal(ctx, tty, argv, shellEnv("linux"))
		_ = tty.Close()
	}
	if err != nil {
		line("Cannot start a shell: %s. Retrying %q in %s; Ctrl-Alt-Del reboots.",
			cut(err.Error()), step, noShellTime)
		select {
		case <-time.After(noShellTime):
		case <-ctx.Done():
		}
	}
}

// readLimited reads a file of at most limit bytes.
func readLimited(path string, limit int) (string, error) {
	b, err := whole.Read(path, limit)
	return string(b), err
}
