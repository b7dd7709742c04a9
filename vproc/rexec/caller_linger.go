package rexec

import (
	"context"
	"encoding/json"
	"errors"
	"os"
	"os/signal"
	"sync"
	"syscall"

	"golang.org/x/sys/unix"

	"ssi/internal/api"
	"ssi/internal/id"
	"ssi/internal/proc"
	"ssi/internal/resume"
	"ssi/vproc/rexec/protocol"
	"ssi/vproc/rexec/stdio"
)

// LingerRole is the name of the hidden role that RunLinger is.
const LingerRole = "linger"

// lingerFD is where the role linger tells that it has taken over.
const lingerFD = 3

// estate is what the role linger reads from descriptor 0.
type linkState struct {
	Socket   string
	Node     id.Node
	Token    []byte
	Received uint64
}

// bequeath is the last that a caller does.
func (c *caller) exportLink(link resumableLink) linkState {
	if c.term != nil && c.inForeground { // whoever wants to read there is in the background now
		c.sendContinue(proc.InBackground | proc.NoSignal)
	}
	return linkState{c.opts.Socket, c.opts.Node, c.request.Token, link.Received()}
}

// linger starts the role of that name.
func (c currentProcess) linger(held byte) bool {
	link, ok := c.link().(resumableLink)
	if !ok || c.stdout == nil && c.opts.Stdout != nil || c.stderr == nil && c.opts.Stderr != nil {
		return false // only this process can go on, or write to them
	}
	what, err := json.Marshal(c.exportLink(link))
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
	if held&protocol.HeldStdout != 0 && c.stdout != nil {
		files[1] = c.stdout
	}
	if held&protocol.HeldStderr != 0 && c.stderr != nil {
		files[2] = c.stderr
	}
	attr := &os.ProcAttr{Dir: "/", Env: []string{api.SocketEnv + "=" + os.Getenv(api.SocketEnv)}, Files: files}
	var p *os.Process
	for _, dir := range stdio.OwnProc() {
		if p, err = os.StartProcess(dir+"/exe",
			[]string{"ssi", LingerRole, c.nodeName(), c.opts.Argv[0]}, attr); err == nil {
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
	var e linkState
	if err := json.NewDecoder(os.Stdin).Decode(&e); err != nil {
		return 1
	}
	s := newCaller(&Options{Socket: e.Socket, Node: e.Node, Argv: os.Args[len(os.Args)-1:]})
	each, err := s.importLink(context.Background(), e)
	if err != nil {
		return 1
	}
	ready := os.NewFile(lingerFD, "ready")
	_, _ = ready.Write([]byte{1})
	_ = ready.Close()
	each(func(k protocol.Kind, data []byte) bool {
		switch to := map[protocol.Kind]*os.File{protocol.KindStdout: os.Stdout, protocol.KindStderr: os.Stderr}[k]; {
		case to == nil:
		case len(data) == 0: // closed there: who reads here is told
			_ = to.Close()
		default:
			_, err = to.Write(data)
		}
		return err == nil // else nobody reads any more; the end of this process tells the writers
	})
	return 0
}

// inherit connects a new caller in the place of one that ends. each must be called: it gives take the frames of the
// command's side while that wants more, and reports whether that side has ended in order.
func (c *caller) importLink(ctx context.Context, e linkState) (each func(take func(protocol.Kind, []byte) bool) bool, err error) {
	stream := resume.Inherit(e.Received)
	c.request, c.forwarder, c.conn = &api.ExecRequest{Token: e.Token}, true, resumableLink{stream}
	c.opened.Store(true)
	opening, stop := context.WithTimeout(ctx, startTimeout)
	defer stop()
	if err := c.reconnect(opening, stream); err != nil {
		return nil, err
	}
	return func(take func(protocol.Kind, []byte) bool) bool {
		var keeping sync.WaitGroup
		defer keeping.Wait()
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		context.AfterFunc(ctx, func() { _ = stream.Close() })
		keeping.Go(func() { c.keepConnected(ctx, stream) })
		for {
			k, data, err := c.conn.next()
			if err != nil || k == protocol.KindClosed || k == protocol.KindError || !take(k, data) {
				return k == protocol.KindClosed
			}
		}
	}, nil
}
