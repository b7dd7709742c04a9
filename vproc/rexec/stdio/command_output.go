package stdio

import (
	"cmp"
	"errors"
	"io"
	"os"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
	"ssi/vproc/rexec/protocol"
)

const (
	firstBuffer = 2 << 10 // most commands write little
	pipeSize    = 1 << 20 // for commands with much output; fs.pipe-max-size is 1 MiB
)

// pump sends what the command writes to f, as frames of kind k, until all
// holders have closed it.
func (c *CommandIO) pump(k protocol.Kind, f *os.File) {
	var once sync.Once
	drained := func() { once.Do(c.draining.done) }
	defer c.outputs.done()
	defer drained()
	if f == c.Term {
		defer c.User.leave(true)
	}
	buf := make([]byte, protocol.HeadSize+firstBuffer)
	o := output{CommandIO: c, file: f, readPipe: sys.Read}
	exact := c.Request.Exact && f != c.Term // keep writes atomic: the pipe at home may have other writers
	switch {
	case c.journal != nil && exact:
		o.readPipe = c.journal.Output(k).ReadWhole
	case c.journal != nil:
		o.readPipe = c.journal.Output(k).ReadPipe
	case exact:
		if sluice, err := sys.Pipe(sys.PipeBuffer); err == nil {
			defer func() { _, _ = unix.Close(sluice[0]), unix.Close(sluice[1]) }()
			o.readPipe = sys.Sluice(sluice).Read
		}
	}
	if exact {
		buf = make([]byte, protocol.HeadSize+protocol.MaxData)
	}
	if data := c.unsent(k); len(data) > 0 {
		c.Write(protocol.Frame(k, data...))
	}
	held := c.journal.State().ExitSent
	if o.copy(k, buf, drained); held { // it may have been closed while no rexecd was running
		c.Write(protocol.Frame(k))
	}
}

// copy sends the output until it is closed. It calls drained when all data from before the exit has been sent.
func (o output) copy(k protocol.Kind, buf []byte, drained func()) {
	c, f := o.CommandIO, o.file
	for late := false; ; {
		n, err := o.read(buf[protocol.HeadSize:], late)
		if n > 0 {
			buf = c.forward(k, f, buf, n)
		}
		switch {
		case err == nil:
		case errors.Is(err, os.ErrDeadlineExceeded): // the command ended
			open := o.drain(k, &buf) && (f != c.Term || !c.User.leave(false))
			if late = open; open && k == protocol.KindStdout {
				c.held.Or(protocol.HeldStdout)
			} else if open {
				c.held.Or(protocol.HeldStderr)
			}
			drained()
			if !open || !c.awaitExited() || f.SetReadDeadline(time.Time{}) != nil {
				return
			}
		default: // EOF, or EIO from a terminal
			if late || c.Request.Exact && errors.Is(err, io.EOF) && !c.Migrating() {
				c.Write(protocol.Frame(k))
			}
			return
		}
	}
}

// output is a command's stdout or stderr.
type output struct {
	*CommandIO
	file     *os.File
	readPipe func(fd int, b []byte) (int, error)
}

// read waits for data. late means that the command's exit has been reported.
func (o output) read(b []byte, late bool) (n int, err error) {
	switch {
	case o.file == o.Term && late:
		return o.User.read(b, nil, o.Done)
	case o.file == o.Term:
		return o.User.read(b, o.ended, o.Done)
	}
	raw, failed := o.file.SyscallConn()
	if failed == nil {
		failed = raw.Read(func(fd uintptr) bool {
			n, err = o.readNow(int(fd), b)
			return !errors.Is(err, unix.EAGAIN)
		})
	}
	if err = cmp.Or(failed, err); n == 0 && err == nil {
		err = io.EOF
	}
	return max(n, 0), err
}

func (o output) readNow(fd int, b []byte) (n int, err error) {
	if o.file != o.Term {
		return o.readPipe(fd, b)
	}
	n, _, err = o.User.readNow(fd, b)
	return n, err
}

// awaitExited waits until the exit has been reported, so that later output follows that report.
func (c *CommandIO) awaitExited() bool {
	select {
	case <-c.Exited:
		return true
	case <-c.Done:
		return false
	}
}

// forward sends n bytes from buf and returns the next buffer, which is larger if buf was full.
func (c *CommandIO) forward(k protocol.Kind, f *os.File, buf []byte, n int) []byte {
	protocol.PutHead(buf, k, n)
	c.Write(buf[:protocol.HeadSize+n])
	if n < len(buf)-protocol.HeadSize || n >= protocol.MaxData {
		return buf
	}
	if len(buf) == protocol.HeadSize+firstBuffer {
		growPipe(f)
	}
	return make([]byte, protocol.HeadSize+min(4*n, protocol.MaxData))
}

// growPipe enlarges a pipe to pipeSize. It has no effect on a terminal.
func growPipe(f *os.File) { _ = setPipe(f, pipeSize) }

// setPipe sets the capacity of a pipe, in bytes.
func setPipe(f *os.File, size int) error {
	return sys.Control(f, func(fd int) error {
		_, err := unix.FcntlInt(uintptr(fd), unix.F_SETPIPE_SZ, size)
		return err
	})
}

// drain sends the data already in the pipe, up to pipeSize, and reports whether other processes hold the pipe open.
func (o output) drain(k protocol.Kind, buf *[]byte) (open bool) {
	for total := 0; total < pipeSize; {
		n := 0
		err := sys.Control(o.file,
			func(fd int) (err error) { n, err = o.readNow(fd, (*buf)[protocol.HeadSize:]); return err })
		if err != nil || n == 0 {
			return errors.Is(err, unix.EAGAIN)
		}
		total += n
		*buf = o.forward(k, o.file, *buf, n)
	}
	return true
}
