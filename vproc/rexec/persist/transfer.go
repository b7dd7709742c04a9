package persist

import (
	"cmp"
	"errors"
	"os"
	"slices"
	"sync/atomic"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
	"ssi/vproc/rexec/protocol"
)

const (
	outputCount = 3
	inputStage  = outputCount // index of the input's staging pipe
)

// outputIndex returns the index of the output that is sent in frames of kind k, or -1.
func outputIndex(k protocol.Kind) int {
	return slices.Index([]protocol.Kind{protocol.KindStdout, protocol.KindStderr, protocol.KindTTYOutput}, k)
}

// lastRead describes the data in the buffer of an output.
type lastRead struct {
	number atomic.Uint64
	end    int64 // an offset in the memory file, which splice(2) advances
}

// AddStages creates the staging pipes for WriteInput, and for the given outputs. It must be called before Store.
func (j *Journal) AddStages(input bool, outputs ...protocol.Kind) (err error) {
	add := func(i, size int) error {
		ends, err := sys.Pipe(size)
		if errors.Is(err, unix.EPERM) { // fs.pipe-user-pages-soft is exceeded
			ends, err = sys.Pipe(sys.PipeBuffer)
		}
		if err == nil {
			for n, fd := range ends {
				j.files[firstStage+2*i+n] = os.NewFile(uintptr(fd), "staging pipe")
			}
		}
		return err
	}
	if input {
		err = add(inputStage, 16*sys.PipeBuffer)
	}
	for _, k := range outputs {
		err = cmp.Or(err, add(outputIndex(k), sys.PipeBuffer))
	}
	return err
}

// stage returns the ends of a staging pipe, which are -1 if there is none.
func (j *Journal) stage(i int) [2]int {
	return [2]int{int(j.files[firstStage+2*i].Fd()), int(j.files[firstStage+2*i+1].Fd())}
}

func splice(from, to int, offset *int64, size int) (int, error) {
	for {
		if n, err := unix.Splice(from, nil, to, offset, size, unix.SPLICE_F_NONBLOCK); !errors.Is(err, unix.EINTR) {
			return int(max(n, 0)), err
		}
	}
}

// Output reads one output of a command. The data of a read must be sent in one frame before the next read.
type Output struct {
	j     *Journal
	index int
}

// Output returns the output that is sent in frames of kind k.
func (j *Journal) Output(k protocol.Kind) Output { return Output{j, outputIndex(k)} }

func (o Output) start() int64 { return int64(outputsAt + o.index*protocol.MaxData) }

// reset empties the buffer for the next read.
func (o Output) reset() {
	r := &o.j.head.reads[o.index]
	r.end = o.start()
	r.number.Add(1)
}

// fill appends up to size bytes from a pipe to the buffer, and returns the buffer.
func (o Output) fill(pipe, size int) ([]byte, error) {
	r := &o.j.head.reads[o.index]
	_, err := splice(pipe, int(o.j.files[memory].Fd()), &r.end, size)
	return o.j.mem[o.start():r.end], err
}

// ReadPipe is like read(2) on a non-blocking pipe.
func (o Output) ReadPipe(pipe int, b []byte) (int, error) {
	o.reset()
	data, err := o.fill(pipe, min(len(b), protocol.MaxData))
	return copy(b, data), err
}

// ReadWhole is like sys.Sluice.Read. It needs a staging pipe.
func (o Output) ReadWhole(pipe int, b []byte) (int, error) {
	return sys.Sluice(o.j.stage(o.index)).ReadWith(o.ReadPipe, pipe, b)
}

// ReadTerminal is like read(2) on a non-blocking terminal. It needs a staging pipe.
func (o Output) ReadTerminal(master int, b []byte) (int, error) {
	o.reset() // not every packet results in a frame
	stage := o.j.stage(o.index)
	if n, err := splice(master, stage[1], nil, len(b)); n == 0 {
		return 0, err
	}
	return o.ReadPipe(stage[0], b)
}

// Unsent returns the data that the previous rexecd read but did not send. It counts as a read.
func (o Output) Unsent() []byte {
	if o.j.head.reads[o.index].number.Load() == o.j.State().readsSent[o.index] {
		o.reset()
	}
	data, _ := o.fill(o.j.stage(o.index)[0], sys.PipeBuffer) // the staging pipe is usually empty or missing
	return data
}

func (j *Journal) inputRing() []byte { return j.mem[inputAt : inputAt+inputSize] }

// WriteInput is like f.Write for the next bytes of the input. It must not be called again after an error.
func (j *Journal) WriteInput(f *os.File, b []byte) (written int, err error) {
	stage := j.stage(inputStage)
	raw, err := f.SyscallConn()
	for err == nil && written < len(b) {
		j.Update(func(s *State) { s.Input.filling = true })
		var left int
		if left, err = unix.Write(stage[1], b[written:]); err != nil {
			break
		}
		j.Update(func(s *State) { s.Input.staged, s.Input.filling = s.Input.staged+uint64(left), false })
		closed := raw.Write(func(fd uintptr) bool {
			for err = nil; err == nil && left > 0; {
				var n int
				n, err = splice(stage[0], int(fd), nil, left)
				written, left = written+n, left-n
			}
			return !errors.Is(err, unix.EAGAIN)
		})
		err = cmp.Or(closed, err)
	}
	return written, err
}

// RecoverInput returns the number of bytes that earlier daemons wrote to the command, and the data that remains.
func (j *Journal) RecoverInput() (written uint64, rest []byte) {
	stage := j.stage(inputStage)[0]
	unread := sys.Unread(stage)
	j.Update(func(s *State) {
		if !s.Input.filling {
			s.Input.staged, s.Input.filling = s.Input.staged-uint64(unread), true
		}
		written, rest = s.Input.staged, make([]byte, s.Input.received-s.Input.staged)
	})
	_, _ = sys.Read(stage, make([]byte, unread)) // one read empties a pipe
	ring := j.inputRing()
	copy(rest[copy(rest, ring[written%inputSize:]):], ring)
	return written, rest
}
