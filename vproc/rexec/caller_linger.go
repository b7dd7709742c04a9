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

// LingerRole is the name of the subprocess that runs RunLinger.
const LingerRole = "linger"

// lingerFD is the descriptor on which the linger subprocess reports that it has taken over.
const lingerFD = 3

// linkState lets an output forwarder take over a link. The linger subprocess reads it from stdin as JSON.
type linkState struct {
	Socket   string
	Node     id.Node
	Token    []byte
	Received uint64
}

// exportLink returns the state for an output forwarder. The caller must not use the link afterwards.
func (c *caller) exportLink(link resumableLink) linkState {
	if c.term != nil && c.inForeground { // remaining readers are now in the background
		c.sendContinue(proc.InBackground | proc.NoSignal)
	}
	return linkState{c.opts.Socket, c.opts.Node, c.request.Token, link.Received()}
}

// linger starts the linger subprocess.
func (c currentProcess) linger(held byte) bool {
	link, ok := c.link().(resumableLink)
	if !ok || c.stdout == nil && c.opts.Stdout != nil || c.stderr == nil && c.opts.Stderr != nil {
		return false // no other process could resume the link or write the outputs
	}
	what, err := json.Marshal(c.exportLink(link))
	if err != nil {
		return false
	}
	in, w, err1 := os.Pipe()
	r, ready, err2 := os.Pipe()
	null, err3 := os.OpenFile(os.DevNull, os.O_RDWR, 0)
	if errors.Join(err1, err2, err3) != nil {
		return false // out of descriptors; this process exits soon
	}
	files := []*os.File{in, null, null, ready}
	if held&protocol.HeldStdout != 0 && c.stdout != nil {
		files[1] = c.stdout
	}
	if held&protocol.HeldStderr != 0 && c.stderr != nil {
		files[2] = c.stderr
	}
	attr := &os.ProcAttr{Dir: "/", Env: []string{api.SocketEnv + "=" + os.Getenv(api.SocketEnv)}, Files: files}
	node := "here" // for ps(1)
	if c.opts.Node != 0 {
		node = c.opts.Node.String()
	}
	var p *os.Process
	for _, dir := range stdio.OwnProc() {
		if p, err = os.StartProcess(dir+"/exe", []string{"ssi", LingerRole, node, c.opts.Argv[0]}, attr); err == nil {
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
	n, _ := r.Read(make([]byte, 1)) // EOF means failure
	return n == 1
}

// RunLinger runs the linger subprocess and returns its exit status. It takes over from a caller that has exited, and
// forwards the output of the command's descendants until they close it.
func RunLinger([]string) int {
	unix.CloseOnExec(lingerFD)
	signal.Ignore(syscall.SIGINT, syscall.SIGQUIT) // like a shell's background job
	var e linkState
	if err := json.NewDecoder(os.Stdin).Decode(&e); err != nil {
		return 1
	}
	s := newCaller(&Options{Socket: e.Socket, Node: e.Node, Argv: os.Args[len(os.Args)-1:]})
	opening, stop := context.WithTimeout(context.Background(), startTimeout)
	defer stop()
	each, err := s.importLink(context.Background(), opening, e)
	if err != nil {
		return 1
	}
	ready := os.NewFile(lingerFD, "ready")
	_, _ = ready.Write([]byte{1})
	_ = ready.Close()
	each(func(k protocol.Kind, data []byte) bool {
		switch to := map[protocol.Kind]*os.File{protocol.KindStdout: os.Stdout, protocol.KindStderr: os.Stderr}[k]; {
		case to == nil:
		case len(data) == 0: // pass EOF on to the local reader
			_ = to.Close()
		default:
			_, err = to.Write(data)
		}
		return err == nil // if the reader is gone, closing the link notifies the writers
	})
	return 0
}

// importLink takes over the link of a caller that is ending. The returned function must be called. It passes frames to
// take until take returns false, and reports whether the command's side closed normally.
// opening limits the first connection.
func (c *caller) importLink(ctx, opening context.Context, e linkState) (
	each func(take func(protocol.Kind, []byte) bool) bool, err error) {
	stream := resume.Inherit(e.Received)
	c.request, c.forwarder, c.conn = &api.ExecRequest{Token: e.Token}, true, resumableLink{stream}
	if c.opened.Store(true); c.saved != nil {
		stream.Record(c.saved)
	}
	if err := c.reconnect(opening, stream); err != nil {
		return nil, err
	}
	return func(take func(protocol.Kind, []byte) bool) bool {
		var keeping sync.WaitGroup
		defer keeping.Wait()
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		defer func() { _ = stream.Close() }() // before its journal is closed
		context.AfterFunc(ctx, func() { _ = stream.Close() })
		keeping.Go(func() { c.keepConnected(ctx, stream) })
		for next := c.frames(); ; {
			k, data, _, err := next()
			if err != nil || k == protocol.KindClosed || k == protocol.KindError || !take(k, data) {
				return k == protocol.KindClosed
			}
		}
	}, nil
}
