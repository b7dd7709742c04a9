package devfs

import (
	"context"
	"encoding/binary"
	"errors"
	"math/rand/v2"
	"os"
	"strconv"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"ssi/devfs/class"
	"ssi/devfs/remote"
	"ssi/internal/fuse"
	"ssi/internal/proc"
	"ssi/internal/pty"
	"ssi/internal/retry"
	"ssi/internal/sys"
)

// followTime is how often a relay compares the speeds and sizes of its terminals.
const followTime = 500 * time.Millisecond

// relay joins a terminal of another node, which is raw meanwhile, to a pseudoterminal here: only a terminal of this
// kernel can control a session. Lines are edited and signals made here. It ends when that is closed by all, or the
// other hangs up.
type relay struct {
	file   *remote.File
	master *os.File
	kept   *remote.Kept
	modes  unix.Termios // that the other had, and gets back

	mu   sync.Mutex
	set  unix.Termios // that it has now
	size unix.Winsize
}

// controls reports whether an open of a terminal by its own name is to get the relay: if Linux would make it the
// caller's controlling terminal (tty_open in drivers/tty/tty_io.c), or the relay is that.
func (d *Devices) controls(terminal name, caller intent) bool {
	if caller.act != opens || caller.flags&unix.O_NOFOLLOW != 0 {
		return false
	}
	own, lives := proc.RelativesOf(int32(caller.tid))
	if !lives || own.Terminal == 0 { // who sets a port up or reads it, as stty(1) and cat(1), has no use for one
		return lives && int(own.Session) == caller.tid &&
			caller.flags&(unix.O_ACCMODE|unix.O_NOCTTY|unix.O_NONBLOCK) == unix.O_RDWR
	}
	n, err := d.names.find(relayOf(terminal))
	return err == nil && n.terminal.Load() == own.Terminal
}

// useRelay returns the path of the relay of a terminal, which stays until the caller has opened that.
func (d *Devices) useRelay(ctx context.Context, r *fuse.Request, n *inode, caller intent) (string, error) {
	if err := n.lock(ctx); err != nil {
		return "", err
	}
	defer n.unlock()
	defer d.Host.Sections.Enter(nil)()
	var slave *os.File
	var err error
	if n.relay == nil {
		slave, err = d.newRelay(ctx, r, n)
	} else { // its owner and mode say who may open it
		slave, err = pty.Slave(n.relay.master)
	}
	if err != nil {
		return "", err
	}
	d.wg.Go(func() {
		caller.awaitReturn(d.ctx)
		_ = slave.Close()
	})
	var number uint32
	err = sys.Control(n.relay.master, func(fd int) (err error) {
		number, err = unix.IoctlGetUint32(fd, unix.TIOCGPTN)
		return err
	})
	return "/dev/pts/" + strconv.Itoa(int(number)), err
}

func (d *Devices) newRelay(ctx context.Context, r *fuse.Request, n *inode) (slave *os.File, err error) {
	y := &relay{kept: &remote.Kept{}}
	y.file, err = d.dial(ctx, n, &remote.Open{Session: rand.Uint64(), Flags: unix.O_RDWR, Caller: callerOf(r)})
	if err != nil {
		return nil, err
	}
	if err = y.control(ctx, unix.TCGETS2, &y.modes); err == nil {
		y.master, slave, err = pty.Open()
	}
	if err == nil {
		err = errors.Join(slave.Chown(int(r.UID), -1), slave.Chmod(0o600), pty.SetModesNow(slave, &y.modes),
			d.keep(y.kept, record{Kind: kindRelay, Inode: n.id, Modes: &y.modes}, y.file, y.master))
	}
	if err == nil {
		err = y.follow(ctx, true)
	}
	if err != nil {
		y.close(ctx)
		_ = slave.Close()
		return nil, err
	}
	d.startRelay(n, y)
	return slave, nil
}

// control makes an ioctl of the other terminal with a structure.
func (y *relay) control(ctx context.Context, command uint32, arg any) error {
	sizes, _ := class.Terminal.Ioctl(command)
	b, err := binary.Append(nil, binary.NativeEndian, arg)
	if err != nil {
		return err
	}
	c := &remote.Control{Caller: y.file.State().Open.Caller, Command: command, Input: b[:sizes.In]}
	if _, err := y.file.Control(ctx, remote.Request{}, c, b[:sizes.Out]); err != nil {
		return err
	}
	_, err = binary.Decode(b, binary.NativeEndian, arg)
	return err
}

// follow gives the other terminal the speed and the like of this one, and with size takes its size.
func (y *relay) follow(ctx context.Context, size bool) error {
	y.mu.Lock()
	defer y.mu.Unlock()
	var here *unix.Termios
	if err := sys.Control(y.master, func(fd int) (err error) {
		here, err = unix.IoctlGetTermios(fd, unix.TCGETS2)
		return err
	}); err != nil {
		return err
	}
	const fixed = unix.CSIZE | unix.PARENB // of a pseudoterminal: pty_set_termios in drivers/tty/pty.c
	want := *pty.Raw(y.modes)
	want.Cflag, want.Ispeed, want.Ospeed = here.Cflag&^fixed|y.modes.Cflag&fixed, here.Ispeed, here.Ospeed
	if want != y.set {
		if err := y.control(ctx, unix.TCSETS2, &want); err != nil {
			return err
		}
		y.set = want
	}
	if now := y.size; size && y.control(ctx, unix.TIOCGWINSZ, &now) == nil && now != y.size {
		y.size = now
		return pty.SetSize(y.master, now.Row, now.Col)
	}
	return nil
}

// startRelay copies until it ends. The caller has the turn of the inode.
func (d *Devices) startRelay(n *inode, y *relay) {
	device, _ := pty.Device(y.master) // else no process is found to have it
	n.relay = y
	d.relays.Add(1)
	n.terminal.Store(int32(device))
	ctx, stop := context.WithCancel(d.ctx)
	var wg sync.WaitGroup
	wg.Go(func() {
		<-ctx.Done()
		_ = y.master.SetDeadline(time.Unix(1, 0)) // it has one
	})
	wg.Go(func() {
		defer stop()
		y.input(ctx)
	})
	wg.Go(func() {
		for retry.Pause(ctx, followTime) == nil {
			_ = y.follow(ctx, true) // the reader notices a terminal that has gone
		}
	})
	d.wg.Go(func() {
		defer d.relays.Add(-1)
		defer wg.Wait()
		defer stop()
		for {
			closed := y.output(ctx)
			if d.ctx.Err() != nil || n.lock(d.ctx) != nil {
				return
			}
			if !closed || y.unused() {
				break
			}
			n.unlock() // somebody has come meanwhile
		}
		defer n.unlock()
		stop()
		wg.Wait()
		n.relay = nil
		n.terminal.Store(0)
		y.close(d.ctx)
	})
}

// input copies what is typed.
func (y *relay) input(ctx context.Context) {
	for b := make([]byte, 4096); ; {
		n, err := y.file.Read(ctx, remote.Request{Wait: true}, b)
		if err != nil || n == 0 {
			return
		}
		if _, err := y.master.Write(b[:n]); err != nil {
			return
		}
	}
}

// output copies what programs write, and reports whether it has ended because none has the terminal open.
func (y *relay) output(ctx context.Context) (closed bool) {
	for b := make([]byte, 4096); ; {
		n, err := y.master.Read(b)
		if err != nil {
			return errors.Is(err, unix.EIO)
		}
		_ = y.follow(ctx, false) // else the write fails, too
		if _, err := y.file.Write(ctx, remote.Request{Wait: true}, b[:n]); err != nil {
			return false
		}
	}
}

func (y *relay) unused() (unused bool) {
	_ = sys.Control(y.master, func(fd int) error { // it is open
		unused = sys.Events(fd, unix.POLLIN) == unix.POLLHUP
		return nil
	})
	return unused
}

// close hangs the pseudoterminal up, and gives the other one its modes back.
func (y *relay) close(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, busyTime)
	defer cancel()
	if y.set != (unix.Termios{}) {
		_ = y.control(ctx, unix.TCSETSW2, &y.modes) // else it has gone
	}
	y.file.Close()
	y.kept.Drop()
	_ = y.master.Close()
}
