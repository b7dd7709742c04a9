package rexec

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os"
	"slices"
	"strings"
	"time"

	"ssi/internal/id"
	"ssi/internal/proc"
	"ssi/vproc/image"
	"ssi/vproc/socket"
)

// fileKeeper is a steer.Departure, which is always in the role rexecd.
type fileKeeper interface {
	image.Keeper
	Quiet(ctx context.Context, fds []int)
	End(left bool)
}

// socketsOf is the descriptors of a process that are sockets.
func socketsOf(pid id.PID) []int {
	fds, _ := proc.Numbers(fmt.Sprintf("/proc/%d/fd", pid)) // it has ended
	return slices.DeleteFunc(fds, func(fd int) bool {
		file, _ := os.Readlink(fmt.Sprintf("/proc/%d/fd/%d", pid, fd))
		return !strings.HasPrefix(file, "socket:")
	})
}

// keepOrder is what the role node asks of a fileKeeper, as JSON after the bond of the move. Each gets a keepAnswer.
type keepOrder struct {
	Quiet         []int
	Take          *int
	TakeFile      *int
	Alone, Stream bool
	Left          *bool // the last one
}

type keepAnswer struct {
	PID   int
	Data  []byte
	Error string
	Busy  bool
}

// farKeeper is a fileKeeper for the role node. It connects when it is first needed.
type farKeeper struct {
	daemon *control
	bond   bond
	conn   net.Conn
	in     *json.Decoder
	pid    int
}

func (s *Server) keeperFor(m *departure) *farKeeper {
	return &farKeeper{daemon: s.daemon, bond: bond{m.Token, int32(m.PID), m.Inode}}
}

func (k *farKeeper) ask(o keepOrder) (a keepAnswer, err error) {
	if k.conn == nil {
		if k.conn, err = k.daemon.dial(forFiles, 0); err != nil {
			return a, fmt.Errorf("the role rexecd does not answer: %w", err)
		}
		k.in = json.NewDecoder(lively{k.conn})
		_ = json.NewEncoder(lively{k.conn}).Encode(k.bond) // what follows fails then, too
	}
	if err := errors.Join(json.NewEncoder(lively{k.conn}).Encode(o), k.in.Decode(&a)); err != nil {
		return a, fmt.Errorf("the role rexecd has ended: %w", err)
	}
	switch k.pid = a.PID; {
	case a.Busy:
		err = fmt.Errorf("%s%w", strings.TrimSuffix(a.Error, socket.ErrBusy.Error()), socket.ErrBusy)
	case a.Error != "":
		err = errors.New(a.Error)
	}
	return a, err
}

func (k *farKeeper) Quiet(_ context.Context, fds []int) { _, _ = k.ask(keepOrder{Quiet: fds}) } // Take fails then

func (k *farKeeper) Take(fd int, alone bool) ([]byte, error) {
	a, err := k.ask(keepOrder{Take: &fd, Alone: alone})
	return a.Data, err
}

func (k *farKeeper) TakeFile(fd int, stream bool) ([]byte, error) {
	a, err := k.ask(keepOrder{TakeFile: &fd, Stream: stream})
	return a.Data, err
}

func (k *farKeeper) PID() int {
	if k.pid == 0 {
		_, _ = k.ask(keepOrder{})
	}
	return k.pid
}

func (k *farKeeper) End(left bool) {
	if k.conn != nil {
		_, _ = k.ask(keepOrder{Left: &left})
		_ = k.conn.Close()
	}
}

// keepFiles serves a farKeeper. If its role dies, the process tells whether it has left.
func (d *Daemon) keepFiles(conn net.Conn) {
	defer func() { _ = conn.Close() }()
	defer context.AfterFunc(d.ctx, func() { _ = conn.Close() })()
	var b bond
	in, out := json.NewDecoder(conn), json.NewEncoder(lively{conn})
	if in.Decode(&b) != nil {
		return
	}
	files, err := d.steering.Depart(int(b.Caller))
	if err != nil {
		_ = out.Encode(keepAnswer{Error: err.Error()})
		return
	}
	for {
		var o keepOrder
		a, err := keepAnswer{PID: files.PID()}, in.Decode(&o)
		switch {
		case err != nil:
			soon(d.ctx, time.Minute, func() bool { return stayed(b) || isSurrogate(b) || callerIs(b) == callerGone })
			if isSurrogate(b) {
				files.End(true)
			} else {
				files.Abandon()
			}
			return
		case o.Left != nil:
			files.End(*o.Left)
			_ = out.Encode(a)
			return
		case o.Take != nil:
			a.Data, err = files.Take(*o.Take, o.Alone)
		case o.TakeFile != nil:
			a.Data, err = files.TakeFile(*o.TakeFile, o.Stream)
		case o.Quiet != nil:
			files.Quiet(d.ctx, o.Quiet)
		}
		if err != nil {
			a.Error, a.Busy = err.Error(), errors.Is(err, socket.ErrBusy)
		}
		_ = out.Encode(a) // the next read fails then
	}
}
