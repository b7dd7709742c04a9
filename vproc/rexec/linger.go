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

// linger has another process go on with the outputs of a command that has ended while
// descendants of it hold some of them (heldStdout, heldStderr). So this process can end as
// the command did, and who reads gets all that is written, as after a local command. It
// reports whether there is such a process.
func (s *caller) linger(held byte) bool {
	link, ok := s.link().(lasting)
	if !ok || s.stdout == nil && s.o.Stdout != nil || s.stderr == nil && s.o.Stderr != nil {
		return false // only this process can go on, or write to them
	}
	if s.term != nil && s.front { // whoever wants to read there is in the background now
		s.goOn(proc.InBackground | proc.NoSignal)
	}
	what, err := json.Marshal(estate{s.o.Socket, s.o.Node, s.request.Token, link.Received()})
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
	s.request = &api.ExecRequest{Token: e.Token}
	s.opened.Store(true)
	s.heir = true
	stream := resume.Inherit(e.Received)
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	opening, stop := context.WithTimeout(ctx, startTime)
	err := s.again(opening, stream)
	stop()
	if err != nil {
		return 1
	}
	ready := os.NewFile(lingerFD, "ready")
	_, _ = ready.Write([]byte{1})
	_ = ready.Close()
	var keeping sync.WaitGroup
	keeping.Go(func() { s.keep(ctx, stream) })
	passOn(lasting{stream})
	cancel()
	_ = stream.Close()
	keeping.Wait()
	return 0
}

// passOn writes what a command's side sends to descriptors 1 and 2.
func passOn(from link) {
	null, err := unix.Open(os.DevNull, unix.O_RDWR|unix.O_CLOEXEC, 0)
	if err != nil {
		return
	}
	for {
		k, data, err := from.next()
		if err != nil || k == kindClosed || k == kindError {
			return
		}
		switch {
		case k == kindStdout && len(data) == 0: // closed there: who reads here is told
			err = unix.Dup3(null, 1, 0)
		case k == kindStdout:
			_, err = os.Stdout.Write(data)
		case k == kindStderr && len(data) == 0:
			err = unix.Dup3(null, 2, 0)
		case k == kindStderr:
			_, err = os.Stderr.Write(data)
		}
		if err != nil { // nobody reads any more; the end of this process tells the writers
			return
		}
	}
}
