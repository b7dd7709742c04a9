package rexec

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"os"
	"os/signal"
	"sync"
	"syscall"

	"golang.org/x/sys/unix"

	"ssi/internal/api"
	"ssi/internal/id"
	"ssi/internal/proc"
	"ssi/internal/resume"
	"ssi/internal/sys"
)

// LingerRole is the name of the hidden role that RunLinger is.
const LingerRole = "linger"

// lingerFD is where the role linger tells that it has taken over.
const lingerFD = 3

// estate is what the role linger reads from descriptor 0.
type estate struct {
	Socket   string
	Node     id.Node
	Token    []byte
	Received uint64
}

// bequeath is the last that a caller does.
func (s *caller) bequeath(link lasting) estate {
	if s.term != nil && s.front { // whoever wants to read there is in the background now
		s.goOn(proc.InBackground | proc.NoSignal)
	}
	return estate{s.o.Socket, s.o.Node, s.request.Token, link.Received()}
}

// linger starts the role of that name.
func (s own) linger(held byte) bool {
	link, ok := s.link().(lasting)
	if !ok || s.stdout == nil && s.o.Stdout != nil || s.stderr == nil && s.o.Stderr != nil {
		return false // only this process can go on, or write to them
	}
	what, err := json.Marshal(s.bequeath(link))
	if err != nil {
		return false
	}
	in, w, err1 := os.Pipe()
	r, ready, err2 := os.Pipe()
	null, err3 := os.OpenFile(os.DevNull, os.O_RDWR, 0)
	if errors.Join(err1, err2, err3) != nil {
		return false // of too many files; this process ends soon
	}
	files := []*os.File{in, null, null, ready}
	if held&heldStdout != 0 && s.stdout != nil {
		files[1] = s.stdout
	}
	if held&heldStderr != 0 && s.stderr != nil {
		files[2] = s.stderr
	}
	attr := &os.ProcAttr{Dir: "/", Env: []string{api.SocketEnv + "=" + os.Getenv(api.SocketEnv)}, Files: files}
	var p *os.Process
	for _, dir := range ownProc() {
		if p, err = os.StartProcess(dir+"/exe",
			[]string{"ssi", LingerRole, s.where(), s.o.Argv[0]}, attr); err == nil {
			break
		}
	}
	_ = ready.Close()
	if err != nil {
		return false
	}
	defer func() { _ = p.Release() }()
	_, _ = w.Write(what)
	_ = w.Close()
	n, _ := r.Read(make([]byte, 1)) // the end without a byte: it has failed
	return n == 1
}

// RunLinger is the role linger: it goes on for a caller that has ended, and passes on what
// descendants of its command write, until they have closed the outputs. It returns the exit
// status for the process.
func RunLinger([]string) int {
	unix.CloseOnExec(lingerFD)
	signal.Ignore(syscall.SIGINT, syscall.SIGQUIT) // as what a shell runs in the background
	var e estate
	if err := json.NewDecoder(os.Stdin).Decode(&e); err != nil {
		return 1
	}
	s := newCaller(&Options{Socket: e.Socket, Node: e.Node, Argv: os.Args[len(os.Args)-1:]})
	passOn, err := s.inherit(context.Background(), e)
	if err != nil {
		return 1
	}
	ready := os.NewFile(lingerFD, "ready")
	_, _ = ready.Write([]byte{1})
	_ = ready.Close()
	passOn(os.Stdout, os.Stderr)
	return 0
}

// heir is the role rexecd, for a surrogate that has ended.
type heir struct {
	own
	user sys.Credentials
}

func (h heir) dial(ctx context.Context) (c *api.Client, err error) {
	err = sys.As(h.user, func() error { c, err = api.Dial(ctx); return err })
	return c, err
}

// linger has a goroutine do what that role would.
func (h *held) linger(outputs byte) bool {
	d, s := h.d, newCaller(&Options{Node: h.o.Node, Argv: h.o.Argv})
	s.self = heir{own{s}, h.User}
	passOn, err := s.inherit(d.ctx, h.bequeath(h.link().(lasting)))
	if err != nil {
		return false
	}
	var to [2]interruptible
	for i, bit := range []byte{heldStdout, heldStderr} {
		if to[i].giveUp = d.ending; outputs&bit != 0 {
			to[i].File, _ = sys.Dup(h.files[1+i]) // else nobody reads
		}
	}
	d.tasks.Go(func() {
		defer closeAll(to[0].File, to[1].File)
		d.asUser(d.ctx.Done(), h.User, func() { passOn(to[0], to[1]) })
	})
	return true
}

// inherit connects a new caller in the place of one that ends. passOn must be called: it writes what the command's
// side sends until that has closed the outputs, or ctx ends.
func (s *caller) inherit(ctx context.Context, e estate) (passOn func(stdout, stderr io.WriteCloser), err error) {
	s.request, s.heir = &api.ExecRequest{Token: e.Token}, true
	s.opened.Store(true)
	stream := resume.Inherit(e.Received)
	opening, stop := context.WithTimeout(ctx, startTime)
	defer stop()
	if err := s.again(opening, stream); err != nil {
		return nil, err
	}
	return func(stdout, stderr io.WriteCloser) {
		var keeping sync.WaitGroup
		defer keeping.Wait()
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		context.AfterFunc(ctx, func() { _ = stream.Close() })
		keeping.Go(func() { s.keep(ctx, stream) })
		copyOutputs(lasting{stream}, map[kind]io.WriteCloser{kindStdout: stdout, kindStderr: stderr})
	}, nil
}

func copyOutputs(from link, to map[kind]io.WriteCloser) {
	for {
		k, data, err := from.next()
		switch {
		case err != nil || k == kindClosed || k == kindError:
			return
		case to[k] == nil:
		case len(data) == 0: // closed there: who reads here is told
			_ = to[k].Close()
		default:
			if _, err := to[k].Write(data); err != nil { // nobody reads any more; the end of the link tells the writers
				return
			}
		}
	}
}
