package special

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"net"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/api"
	"ssi/internal/futex"
	"ssi/internal/keeper"
	"ssi/internal/retry"
	"ssi/internal/sys"
)

// The methods of the role iod, for root: a Use, and a verdict.
const (
	MethodConnect = "ssi.ipc.Connect"
	MethodOpen    = "ssi.ipc.OpenFifo"
)

// MethodWake is another one: a futex.Word, and a verdict.
const MethodWake = "ssi.ipc.WakeFutex"

const (
	// workTime is how long iod works for one answer. patience is how long Wake waits for it.
	workTime, patience = 5 * time.Second, 10 * time.Second
	maxIdle            = 4
)

// ErrBlocks says that the call would block on one machine, too: it is to be tried again, or ended by a signal.
var ErrBlocks = errors.New("it blocks")

// verdict is the answer to a Use.
type verdict struct {
	Errno  unix.Errno `json:"errno"`  // with which the call fails
	Again  bool       `json:"again"`  // a node does not answer, and is not known to be dead
	Blocks bool       `json:"blocks"` // ErrBlocks
}

// Serve is the method that calls f. The errno of its error is that of the system call.
func Serve[T Use | futex.Word](f func(context.Context, T) error) api.Handler {
	return api.Limited(true, api.Answers(func(ctx context.Context, u T) (verdict, error) {
		ctx, cancel := context.WithTimeout(ctx, workTime)
		defer cancel()
		switch err := f(ctx, u); {
		case errors.Is(err, ErrBlocks):
			return verdict{Blocks: true}, nil
		case err != nil && ctx.Err() != nil:
			return verdict{Again: true}, nil
		default:
			return verdict{Errno: sys.Errno(err)}, nil
		}
	}))
}

// Hook is the side of the role cfs.
type Hook struct {
	log    *slog.Logger
	socket string
	idle   chan *api.Client
}

// NewHook makes one that lasts as long as the process.
func NewHook(log *slog.Logger) *Hook {
	return &Hook{log: log, socket: keeper.IODSocket, idle: make(chan *api.Client, maxIdle)}
}

// Tell returns when the call of a Use may go on, or with the errno by which it fails; EINTR if ctx ends, or if the
// call blocks and signalled is closed. Without a role iod all stays on this node.
func (h *Hook) Tell(ctx context.Context, u Use, signalled <-chan struct{}) unix.Errno {
	began, method := time.Now(), MethodConnect
	if u.Fifo {
		method = MethodOpen
	}
	for range retry.Until(ctx, time.Millisecond, 50*time.Millisecond) {
		u.Waited = int64(time.Since(began))
		v, err := h.ask(ctx, method, u)
		switch {
		case ctx.Err() != nil:
		case err != nil:
			h.log.Warn("iod does not answer a request for a socket or fifo", "op", "cfs", "name", u.Name, "err", err)
			return unix.EIO
		case v.Blocks:
			select {
			case <-signalled:
				return unix.EINTR
			default:
			}
		case !v.Again:
			return v.Errno
		}
	}
	return unix.EINTR
}

// Wake has the role iod call Wake of a word.
func (h *Hook) Wake(ctx context.Context, w futex.Word) error {
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	switch v, err := h.ask(ctx, MethodWake, w); {
	case err != nil:
		return fmt.Errorf("iod does not answer: %w", err)
	case v.Again:
		return unix.ETIMEDOUT
	case v.Errno != 0:
		return v.Errno
	}
	return nil
}

// ask calls iod, and its successor if it is killed. A call has no time limit, because iod may be waiting for CFS, and
// PID 1 restarts it if it hangs.
func (h *Hook) ask(ctx context.Context, method string, params any) (v verdict, err error) {
	const maxTries = 140 // about 10 s if they fail at once
	tries := 0
	for range retry.Until(ctx, time.Millisecond, 100*time.Millisecond) {
		if tries++; tries > maxTries {
			return v, err
		}
		var c *api.Client
		if c, err = h.connect(ctx); errors.Is(err, fs.ErrNotExist) || errors.Is(err, unix.ECONNREFUSED) {
			return v, nil // PID 1 keeps the socket of a role that has run
		} else if err != nil {
			continue
		}
		if err = c.Call(ctx, method, params, &v); err == nil {
			select {
			case h.idle <- c:
				return v, nil
			default:
			}
		}
		if _ = c.Close(); err == nil {
			return v, nil
		}
	}
	return v, context.Cause(ctx)
}

func (h *Hook) connect(ctx context.Context) (*api.Client, error) {
	select {
	case c := <-h.idle:
		return c, nil
	default:
	}
	conn, err := new(net.Dialer).DialContext(ctx, "unix", h.socket)
	if err != nil {
		return nil, err
	}
	return api.NewClient(conn.(*net.UnixConn)), nil
}
