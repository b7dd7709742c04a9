package iscsi

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"os"
	"os/exec"
	"slices"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/retry"
	"ssi/internal/sys"
)

// The programs of open-iscsi.
const (
	Daemon = "/sbin/iscsid"
	Admin  = "/sbin/iscsiadm"
)

const (
	// MaxSettings limits Login.Settings, in bytes.
	MaxSettings = 32 << 10

	socket = "@ISCSIADM_ABSTRACT_NAMESPACE" // of iscsid

	pollInterval = 2 * time.Second
	// loginTimeout limits one run of iscsiadm.
	loginTimeout = 2 * time.Minute
	// maxLine limits a logged line of iscsid, in bytes.
	maxLine = 300
)

// Modules returns the kernel modules that a login needs.
func Modules() []string { return []string{"iscsi_tcp", "sd_mod"} }

// Login describes the sessions of a machine with one target.
type Login struct {
	Initiator string
	Target    string
	Portals   []netip.AddrPort
	Settings  string // as in iscsid.conf; it may contain secrets
}

// NameFile returns the content of initiatorname.iscsi for a name.
func NameFile(initiator string) []byte { return []byte("InitiatorName=" + initiator + "\n") }

// config returns iscsid.conf, in which the last value of a key applies.
func (l Login) config() string {
	// Run repeats a failed login. Until then, a dead portal must not delay the others.
	text := "node.session.initial_login_retry_max = 1\nnode.conn[0].timeo.login_timeout = 15\n"
	if len(l.Portals) > 1 { // fail soon, so that another path is used; multipathd sets the same
		text += "node.session.timeo.replacement_timeout = 5\n"
	}
	return text + l.Settings + "\n"
}

// Run runs iscsid, which recovers broken sessions, and logs in to each portal that has none. It regularly calls report
// with the problems of the sessions, or nil. It returns an error when iscsid exits or ctx ends.
func (l Login) Run(ctx context.Context, log *slog.Logger, report func(error)) error {
	return sys.OnThread(func() error {
		if err := l.isolate(); err != nil {
			return fmt.Errorf("prepare the files of iscsid: %w", err)
		}
		ctx, stop := context.WithCancelCause(ctx)
		defer stop(nil)
		output := &lineLog{log: log}
		daemon := command(ctx, Daemon, "--foreground")
		daemon.Stdout, daemon.Stderr = output, output
		if err := start(daemon); err != nil {
			return err
		}
		ended := make(chan struct{})
		go func() {
			defer close(ended)
			_ = daemon.Wait() // ProcessState has the result
			stop(fmt.Errorf("iscsid has ended (%v): %s", daemon.ProcessState, output.last))
		}()
		for range retry.Until(ctx, pollInterval/20, pollInterval) {
			switch pid := listener(); pid {
			case 0: // it is starting
			case daemon.Process.Pid:
				l.mend(ctx, report)
			default: // that process would get the secrets, and log in under another name
				stop(fmt.Errorf("another iscsid is running, as process %d; reboot this machine", pid))
			}
		}
		<-ended
		return context.Cause(ctx)
	})
}

// isolate gives the calling thread a mount namespace with the files of open-iscsi in memory.
func (l Login) isolate() error {
	if err := unix.Unshare(unix.CLONE_NEWNS); err != nil {
		return err
	}
	if err := unix.Mount("", "/", "", unix.MS_REC|unix.MS_PRIVATE, ""); err != nil {
		return err
	}
	// The served disks are mounted below /run. A copy of such a mount would keep its disk in use.
	if err := unix.Unmount("/run", unix.MNT_DETACH); err != nil {
		return fmt.Errorf("unmount /run: %w", err)
	}
	for _, dir := range []string{"/run", "/etc/iscsi", "/var/lib/iscsi"} { // the last is Debian 13's
		if err := cmp.Or(os.MkdirAll(dir, 0o755), unix.Mount("tmpfs", dir, "tmpfs", 0, "mode=700")); err != nil {
			return fmt.Errorf("mount %s: %w", dir, err)
		}
	}
	return errors.Join(os.Mkdir("/run/lock", 0o700),
		os.WriteFile("/etc/iscsi/initiatorname.iscsi", NameFile(l.Initiator), 0o600),
		os.WriteFile("/etc/iscsi/iscsid.conf", []byte(l.config()), 0o600))
}

// mend logs in to the portals that have no session. It keeps their order, because the oldest working session is
// used.
func (l Login) mend(ctx context.Context, report func(error)) {
	var problems error
	for _, portal := range l.Portals {
		all := sessions(Sysfs, l.Target)
		var err error
		if i := slices.IndexFunc(all, func(s session) bool { return s.portal == portal }); i < 0 {
			if err = l.admin(ctx, portal, "--op=new"); err == nil {
				err = l.admin(ctx, portal, "--login")
			}
		} else if !all[i].works {
			err = errors.New("the connection is lost")
		}
		if err != nil {
			problems = errors.Join(problems, fmt.Errorf("iSCSI portal %v, as %s: %w", portal, l.Initiator, err))
		}
	}
	if ctx.Err() == nil {
		report(problems)
	}
}

// admin runs iscsiadm for the record of a portal.
func (l Login) admin(ctx context.Context, portal netip.AddrPort, action string) error {
	ctx, cancel := context.WithTimeout(ctx, loginTimeout)
	defer cancel()
	var stderr bytes.Buffer
	cmd := command(ctx, Admin, "--mode=node", "--targetname="+l.Target, "--portal="+portal.String(), action)
	cmd.Stderr = &stderr
	if err := start(cmd); err != nil {
		return err
	}
	if err := cmd.Wait(); err != nil {
		return errors.New(cmp.Or(reason(stderr.String()), "iscsiadm: "+err.Error()))
	}
	return nil
}

// reason returns the line of iscsiadm's messages that says most.
func reason(messages string) string {
	lines := strings.Split(strings.TrimSpace(messages), "\n")
	i := slices.IndexFunc(lines, func(line string) bool { return strings.Contains(line, "initiator reported error") })
	return fmt.Sprintf("%.*s", maxLine, lines[max(i, 0)])
}

// command returns one that dies with the calling thread. It gets its own session, because iscsid signals its whole
// process group when it exits.
func command(ctx context.Context, program string, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, program, args...)
	cmd.Env, cmd.Dir, cmd.WaitDelay = []string{}, "/", time.Second
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true, Pdeathsig: unix.SIGKILL}
	cmd.Cancel = func() error { return unix.Kill(-cmd.Process.Pid, unix.SIGKILL) }
	return cmd
}

func start(cmd *exec.Cmd) (err error) {
	_ = sys.Ordinary(func() { err = cmd.Start() }) // on failure, the daemon's priority is inherited
	if errors.Is(err, os.ErrNotExist) {
		return fmt.Errorf("%w; install open-iscsi on the disk that this machine, or its boot server, boots from", err)
	}
	return err
}

// listener returns the process that listens on the socket of iscsid, or 0.
func listener() int {
	fd, err := unix.Socket(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, 0)
	if err != nil {
		return 0
	}
	defer func() { _ = unix.Close(fd) }()
	if unix.Connect(fd, &unix.SockaddrUnix{Name: socket}) != nil {
		return 0
	}
	peer, err := unix.GetsockoptUcred(fd, unix.SOL_SOCKET, unix.SO_PEERCRED)
	if err != nil {
		return 0
	}
	return int(peer.Pid)
}

// lineLog logs each line that differs from the one before.
type lineLog struct {
	log     *slog.Logger
	partial []byte
	last    string
}

func (w *lineLog) Write(b []byte) (int, error) {
	for _, c := range b {
		if c != '\n' {
			w.partial = append(w.partial[:min(len(w.partial), maxLine)], c)
			continue
		}
		if line := string(w.partial); line != w.last {
			w.last = line
			w.log.Info("iscsid", "op", "iscsi", "says", line)
		}
		w.partial = w.partial[:0]
	}
	return len(b), nil
}
