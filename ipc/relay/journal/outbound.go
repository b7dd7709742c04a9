package journal

import (
	"cmp"
	"errors"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
	"ssi/internal/usock"
)

const (
	// Window is the number of unacknowledged bytes at which reading stops.
	Window = 2 << 20
	// overhead is the room in the log for what is sent with a full buffer: the paths of SCM_MAX_FD descriptors.
	overhead = 1<<20 + align
	// ControlSize has room for SCM_MAX_FD descriptors and for credentials.
	ControlSize = 2 << 10
)

// outbound is the state of the direction from the program to the other node.
type outbound struct {
	end      uint64 // bytes that were ever appended to the log
	reading  bool   // readResults is of a read whose data is not in the log
	finished bool   // the log has its last frame
}

// readResults is written by the kernel.
type readResults struct {
	spliced int64 // an offset in the file
	message sys.Mmsg
	from    [unix.SizeofSockaddrUnix]byte
	label   name
	control [ControlSize]byte
}

// Message is the result of recvmsg(2). It is valid until the next Append.
type Message struct {
	Data, Control []byte
	Flags         int
	From          string // the label, or else the name of the sender as in package unix
}

func (j *Journal) setReading(reading bool) {
	j.mu.Lock()
	defer j.mu.Unlock()
	if reading {
		j.head.reads.spliced, j.head.reads.message.Len = align+j.head.spliceAt, -1
	}
	j.head.out.update(func(o *outbound) { o.reading = reading })
}

func (j *Journal) outbound() outbound {
	j.mu.Lock()
	defer j.mu.Unlock()
	return j.head.out.get()
}

// Receive reads from a socket without blocking. limit returns the size of the read, and may use the buffer. The
// message must be appended to the log before the next read.
func (j *Journal) Receive(fd int, limit func(buffer []byte) (int, error)) (Message, error) {
	j.setReading(true)
	size, err := limit(j.buffer)
	if r := &j.head.reads; err == nil {
		err = r.message.Receive(fd, j.buffer[:size], r.control[:], r.from[:],
			unix.MSG_DONTWAIT|unix.MSG_CMSG_CLOEXEC)
	}
	if err != nil {
		j.setReading(false)
	}
	m, _ := j.Received()
	return m, err
}

// SetLabel sets Message.From for the following reads.
func (j *Journal) SetLabel(label string) { j.head.reads.label.set(label) }

// Received returns the message that was read but is not in the log, if there is one.
func (j *Journal) Received() (m Message, ok bool) {
	r := &j.head.reads
	if !j.outbound().reading || r.message.Len < 0 {
		return m, false
	}
	control, from, flags := r.message.Received()
	sender := cmp.Or(r.label.get(), socketName(r.from[:min(from, len(r.from))]))
	return Message{j.buffer[:r.message.Len], r.control[:control], flags, sender}, true
}

// socketName decodes a struct sockaddr_un.
func socketName(address []byte) string { return usock.NameIn(address[min(2, len(address)):]) }

// ReadPipe is like sys.Sluice.Read. Before the next read, the data must be appended to the log, after a header of the
// given size. A large read goes straight to that place.
func (j *Journal) ReadPipe(fd, header int) ([]byte, error) {
	n, err := sys.Sluice(j.stage).ReadWith(func(pipe int, b []byte) (int, error) {
		at := int(j.outbound().end%uint64(len(j.log))) + header
		switch {
		case pipe == j.stage[0]:
		case j.head.packets: // a direct splice would join packets
			if n, err := splice(pipe, j.stage[1], nil, sys.PipeBuffer); n == 0 {
				return 0, err
			}
			pipe = j.stage[0]
		case len(b) > sys.PipeBuffer && at+len(b) <= len(j.log):
			if j.resizeStage(len(b)) == nil {
				n, err := j.readStaged(pipe, len(j.buffer)+at, len(b))
				return n, cmp.Or(j.resizeStage(sys.PipeBuffer), err)
			}
		}
		return j.fill(pipe, len(b))
	}, fd, j.buffer)
	return j.spliced()[:n], err
}

// resizeStage sets the capacity of the empty staging pipe. Between reads, it is a sys.Sluice of one buffer.
func (j *Journal) resizeStage(size int) error {
	_, err := unix.FcntlInt(uintptr(j.stage[0]), unix.F_SETPIPE_SZ, size)
	return err
}

// readStaged reads from a pipe, through the staging pipe, to an offset from the start of the buffer. For many pages,
// read(2) into the mapping takes half the time of splice(2) into the file.
func (j *Journal) readStaged(pipe, at, size int) (int, error) {
	staged, err := splice(pipe, j.stage[1], nil, size)
	if staged == 0 {
		return 0, err
	}
	j.head.spliceAt, j.head.staged = int64(at), int64(staged)
	j.setReading(true)
	if n, _ := sys.Read(j.stage[0], j.spliced()[:staged]); n == staged {
		return n, nil
	}
	return j.finishRead()
}

// finishRead adds the contents of the staging pipe to the current read, and returns the size of that.
func (j *Journal) finishRead() (n int, err error) {
	start, left := align+j.head.spliceAt, sys.Unread(j.stage[0])
	if j.head.staged > 0 { // read(2) removes from the pipe only what it has copied
		j.head.reads.spliced = start + j.head.staged - int64(left)
		j.head.staged = 0
	}
	for ; left > 0 && err == nil; left -= n {
		n, err = splice(j.stage[0], j.fd(), &j.head.reads.spliced, left)
	}
	return int(j.head.reads.spliced - start), err
}

// fill reads from a pipe to the buffer. SIGKILL interrupts that only at a page boundary of the file, which splits no
// atomic write.
func (j *Journal) fill(pipe, size int) (int, error) {
	j.head.spliceAt, j.head.staged = 0, 0
	j.setReading(true)
	n, err := splice(pipe, j.fd(), &j.head.reads.spliced, size)
	if n == 0 {
		j.setReading(false)
	}
	return n, err
}

// spliced returns the memory of the last read from a pipe.
func (j *Journal) spliced() []byte { return j.mem[align+j.head.spliceAt:] }

// Unlogged returns the data that the previous daemon took from its pipe but did not append. It counts as a read.
func (j *Journal) Unlogged() ([]byte, error) {
	if !j.outbound().reading {
		j.head.spliceAt, j.head.staged = 0, 0
		j.setReading(true)
	}
	n, err := j.finishRead()
	if n == 0 {
		j.setReading(false)
	}
	return j.spliced()[:n], cmp.Or(err, j.resizeStage(sys.PipeBuffer))
}

// Append adds frames to the log, and completes the last read. last says that no frame follows.
func (j *Journal) Append(last bool, pieces ...[]byte) error {
	j.mu.Lock()
	defer j.mu.Unlock()
	end, size := j.head.out.get().end, uint64(len(j.log))
	for _, b := range pieces {
		if end+uint64(len(b))-j.head.acked.Load() > size {
			return errors.New("the journal is full")
		}
		if len(b) > 0 && &b[0] != &j.log[end%size] { // see ReadPipe
			copy(j.log, b[copy(j.log[end%size:], b):])
		}
		end += uint64(len(b))
	}
	j.head.out.update(func(o *outbound) { *o = outbound{end: end, finished: last} })
	return nil
}

// Finished reports whether the log has its last frame.
func (j *Journal) Finished() bool { return j.outbound().finished }

// Logged returns the number of bytes that were ever appended, and how many of them are not acknowledged.
func (j *Journal) Logged() (total, unacked uint64) {
	j.mu.Lock()
	defer j.mu.Unlock()
	total = j.head.out.get().end
	return total, total - j.head.acked.Load()
}

// From returns the next part of the log from an offset, or false if the log does not have that offset. The bytes are
// valid until they are acknowledged.
func (j *Journal) From(offset uint64) (b []byte, ok bool) {
	end, unacked := j.Logged()
	if end-offset > unacked {
		return nil, false
	}
	b = j.log[offset%uint64(len(j.log)):]
	return b[:min(len(b), int(end-offset))], true
}

// Acknowledge discards the log up to an offset. It ignores an offset that the log does not have.
func (j *Journal) Acknowledge(offset uint64) {
	j.mu.Lock()
	defer j.mu.Unlock()
	if offset > j.head.acked.Load() && offset <= j.head.out.get().end {
		j.head.acked.Store(offset)
	}
}

// Trim frees the memory that holds no data, unless a read is in progress.
func (j *Journal) Trim() {
	j.mu.Lock()
	defer j.mu.Unlock()
	out := j.head.out.get()
	if out.reading {
		return
	}
	j.free(align, len(j.buffer))
	logAt, start := align+len(j.buffer), int(out.end%uint64(len(j.log)))
	unused := len(j.log) - int(out.end-j.head.acked.Load())
	first := min(unused, len(j.log)-start)
	j.free(logAt+start, first)
	j.free(logAt, unused-first)
}
