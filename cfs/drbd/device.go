package drbd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"regexp"
	"runtime"
	"strconv"
	"strings"
	"syscall"
	"time"

	"ssi/internal/retry"
)

// The programs, where Debian's drbd-utils has them.
const (
	Setup = "/lib/drbd/drbdsetup-84"
	Meta  = "/sbin/drbdmeta"
)

const (
	commandTime = time.Minute
	fencing     = "--fencing=resource-and-stonith"
	// minResyncRate is all that a resync gets while the device is in use (drbd_rs_c_min_rate_throttle in
	// drivers/block/drbd/drbd_receiver.c): 9 hours per terabyte, and a quarter of a hard disk or of gigabit Ethernet.
	minResyncRate = "--c-min-rate=32M"

	// helper is what the kernel runs in place of drbdadm. That there is no such program, it takes for status 0.
	helper     = "/nonexistent/ssi"
	helperFile = "/sys/module/drbd/parameters/usermode_helper"
)

// ErrForeign says that the DRBD of a machine is not ours.
var ErrForeign = errors.New("another program uses DRBD devices on this machine; see /proc/drbd")

// Device is the minor number of one.
type Device int

// Path is where it is.
func (d Device) Path() string { return "/dev/drbd" + d.minor() }

// ParsePath is the inverse of Path.
func ParsePath(path string) (Device, bool) {
	minor, found := strings.CutPrefix(path, "/dev/drbd")
	n, err := strconv.Atoi(minor)
	return Device(n), found && err == nil
}

func (d Device) minor() string    { return strconv.Itoa(int(d)) }
func (d Device) resource() string { return "ssi" + d.minor() }

// Prepare gets a machine ready that has loaded the module. The helper is the same for all devices, so it fails if one
// is up that relies on another.
func Prepare() error {
	if version, _ := os.ReadFile("/sys/module/drbd/version"); !strings.HasPrefix(string(version), "8.4.") {
		return fmt.Errorf("the drbd module has version %q; mirrors require the in-kernel version 8.4",
			strings.TrimSpace(string(version)))
	}
	for _, dir := range []string{"/run/lock", "/var/lock", "/var/lib/drbd"} { // of the programs
		if err := os.MkdirAll(dir, 0o755); err != nil {
			return err
		}
	}
	if Prepared() {
		return nil
	} else if all, err := States(); err != nil || len(all) > 0 {
		return cmp.Or(err, ErrForeign)
	}
	return os.WriteFile(helperFile, []byte(helper), 0o600)
}

// Prepared reports whether that was done.
func Prepared() bool {
	now, _ := os.ReadFile(helperFile) // else the module is not loaded
	return strings.TrimSpace(string(now)) == helper
}

func run(ctx context.Context, program string, args ...string) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, commandTime)
	defer cancel()
	cmd := exec.CommandContext(ctx, program, args...)
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL} // or it might act after the caller's successor
	runtime.LockOSThread()                                             // the signal comes when this thread ends
	defer runtime.UnlockOSThread()
	out, err := cmd.CombinedOutput()
	if errors.Is(err, fs.ErrNotExist) {
		return "", fmt.Errorf("%s not found: install drbd-utils; a machine that boots from the network gets it "+
			"at its next boot", program)
	} else if err != nil {
		return "", fmt.Errorf("%.80s: %w: %.300s", cmd, err, strings.Join(strings.Fields(string(out)), " "))
	}
	return string(out), nil
}

// setup runs commands of drbdsetup until one fails.
func setup(ctx context.Context, commands ...[]string) error {
	for _, args := range commands {
		if _, err := run(ctx, Setup, args...); err != nil {
			return err
		}
	}
	return nil
}

func (d Device) meta(ctx context.Context, disk string, args ...string) error {
	_, err := run(ctx, Meta, append([]string{"--force", d.minor(), "v08", disk, "internal"}, args...)...)
	return err
}

// Create writes new metadata to a disk, whatever that has. If it is cut short, the disk is Empty.
func (d Device) Create(ctx context.Context, disk string, id uint64) error {
	if err := d.meta(ctx, disk, "create-md"); err != nil {
		return err
	}
	return d.meta(ctx, disk, "write-dev-uuid", fmt.Sprintf("%016X", id))
}

// Up gives a device that is down a disk, and size bytes of that.
//
// With trusted the caller knows that the peer has nothing newer, and a consistent disk is UpToDate. It must then not
// connect before PromoteAlone. The other way there, by `primary --force`, forgets the generation that the peer has.
func (d Device) Up(ctx context.Context, disk string, size int64, trusted bool) error {
	if err := d.Down(ctx); err != nil { // of an attempt that was cut short
		return err
	}
	if err := d.meta(ctx, disk, "apply-al"); err != nil {
		return err
	}
	attach := []string{"attach", d.minor(), disk, disk, "internal", fmt.Sprintf("--size=%ds", size/512),
		"--on-io-error=detach", "--c-fill-target=512K", "--c-max-rate=1G"}
	if !trusted {
		attach = append(attach, fencing)
	}
	return setup(ctx, []string{"new-resource", d.resource(), "--on-no-data-accessible=suspend-io"},
		[]string{"new-minor", d.resource(), d.minor(), "0"}, attach)
}

// Down removes a device that nobody has open.
func (d Device) Down(ctx context.Context) error {
	if err := d.Disconnect(ctx); err != nil {
		return err
	}
	return d.Leave(ctx)
}

// Leave is Down with a farewell. If the peer is the primary, this disk is marked as Outdated, which Up does not undo,
// and the peer goes on without being suspended.
func (d Device) Leave(ctx context.Context) error { return setup(ctx, []string{"down", d.resource()}) }

// Disconnect leaves the peer as a cut cable would.
func (d Device) Disconnect(ctx context.Context) error {
	if s, err := d.State(); err != nil || !s.IsUp() || s.Connection == StandAlone {
		return err
	}
	err := d.disconnect(ctx)
	// The kernel also disconnects by itself, as when the peer is refused, and then forgets the addresses
	// (w_after_conn_state_ch in drivers/block/drbd/drbd_state.c).
	if s, _ := d.State(); s.Connection == StandAlone {
		return nil
	}
	return err
}

// disconnect runs drbdsetup, which identifies a connection by its two addresses.
func (d Device) disconnect(ctx context.Context) error {
	shown, err := run(ctx, Setup, "show", d.resource())
	if err != nil {
		return err
	}
	args := []string{"disconnect", "--force=yes"}
	for _, host := range []string{"_this_host", "_remote_host"} {
		at := regexp.MustCompile(`(?s)` + host + `.*?address\s+(\w+) (\S+);`).FindStringSubmatch(shown)
		if at == nil {
			return fmt.Errorf("disconnect %s: drbdsetup shows no address of %s", d.Path(), host)
		}
		args = append(args, at[1]+":"+at[2])
	}
	return setup(ctx, args)
}

// ResendState sends the device's state to its peer again, by pausing and resuming resyncs. If it is interrupted, the
// state has ResyncPaused until the next call.
//
// The source of a resync finishes only when it receives the target's final state. It discards that message if it has
// not yet processed the last acknowledgement, which uses another socket (receive_state in
// drivers/block/drbd/drbd_receiver.c), and then remains SyncSource.
func (d Device) ResendState(ctx context.Context) error {
	s, err := d.State()
	if err == nil && !s.ResyncPaused {
		err = setup(ctx, []string{"pause-sync", d.minor()})
	}
	if err != nil {
		return err
	}
	return setup(ctx, []string{"resume-sync", d.minor()})
}

// Promote makes it the primary, if its peer agrees.
func (d Device) Promote(ctx context.Context) error { return setup(ctx, []string{"primary", d.minor()}) }

// PromoteAlone makes it the primary without its peer, whatever its disk has.
func (d Device) PromoteAlone(ctx context.Context) error {
	return setup(ctx, []string{"disk-options", d.minor(), fencing}, []string{"primary", d.minor(), "--force=yes"})
}

// Demote makes it a secondary, if nobody has it open.
func (d Device) Demote(ctx context.Context) error {
	return setup(ctx, []string{"secondary", d.minor()})
}

// Resume has a primary that is suspended go on without its peer.
func (d Device) Resume(ctx context.Context) error {
	return setup(ctx, []string{"resume-io", d.minor()})
}

// Abort has all further I/O of a primary fail, so that it can be unmounted; its disk is as after a power cut. Writes
// that the disk has done and that only wait for the peer end with success: nobody must hear of these.
//
// The disk must have no requests in flight. The kernel panics if an aborted request succeeds later
// (drbd_request_endio in drivers/block/drbd/drbd_worker.c).
func (d Device) Abort(ctx context.Context) error {
	if err := d.Disconnect(ctx); err != nil {
		return err
	}
	if err := setup(ctx, []string{"detach", d.minor(), "--force=yes"}); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, commandTime)
	defer cancel()
	for range retry.Until(ctx, time.Millisecond, time.Second) { // or Resume would begin a generation on the disk
		if s, err := d.State(); err != nil {
			return err
		} else if s.Disk == Diskless {
			return d.Resume(ctx)
		}
	}
	return fmt.Errorf("%s did not detach from its disk: %w", d.Path(), context.Cause(ctx))
}

// Generation is the present one of the disk that is attached: see Disk.
func (d Device) Generation(ctx context.Context) (uint64, error) {
	out, err := run(ctx, Setup, "get-gi", d.minor())
	if err != nil {
		return 0, err
	}
	current, _, _ := strings.Cut(out, ":")
	g, err := strconv.ParseUint(current, 16, 64)
	return g &^ roleBit, err
}
