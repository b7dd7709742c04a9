// Package early sends the request of onnode before the rest of the program is initialised.
//
// The node daemon normally turns onnode into a surrogate while it waits for the reply, so nothing else in the program
// ever runs. Initialising all packages first would double the time that the process needs. Go initialises packages in
// the order of their import paths, as far as their imports allow. This one needs little more than syscall, and so
// precedes time and unicode, on which nearly all others depend.
//
// The package only sends the request and waits. If anything arrives, or nothing does within patience, the program
// starts as usual, parses its arguments again and takes over the connection (Take). The same happens without a
// request if a command line is unusual or anything fails. The package thus prints nothing and reads no frame.
//
// This is the only package with an init function and a package variable. Only package main may import it, and it must
// never import a package that depends on time or unicode. It has no goroutines.
package early

import (
	"strconv"
	"syscall"

	"ssi/internal/invocation"
)

// Constants of packages api and applet.
const (
	socket       = "/run/ssi/ssi.sock"
	socketEnv    = "SSI_SOCKET"
	methodRun    = "ssi.exec.Run"
	methodNode   = "ssi.exec.Node"
	localViewEnv = "SSI_LOCALVIEW"
)

const (
	// patience limits each wait for the node daemon, in seconds.
	patience = 1
	// maxParams is the size of a request that fits into a socket's buffer, in bytes.
	maxParams = 64 << 10
)

var sent *invocation.Sent

func init() {
	args := invocation.Args()
	if c, ok := parse(args); ok && syscall.Getpid() != 1 {
		if sent = c.send(); sent != nil {
			sent.Args = args
		}
	}
}

// Args returns the command line that the rest of the program must use instead of os.Args. Call it before Take.
func Args() []string {
	if sent != nil {
		return sent.Args
	}
	return invocation.Args()
}

// Take returns the request that was sent for this process's command line, or nil. The caller must not send another.
func Take() (s *invocation.Sent) {
	s, sent = sent, nil
	return s
}

// send returns nil if the node daemon cannot have received the request.
func (c *commandLine) send() *invocation.Sent {
	fd, err := connect()
	if err != nil {
		return nil
	}
	params := c.params(fd)
	if params == nil || !call(fd, methodRun, params, true) {
		_ = syscall.Close(fd)
		return nil
	}
	receive(fd, make([]byte, 1), syscall.MSG_PEEK)
	return &invocation.Sent{Socket: fd, Params: params}
}

func connect() (int, error) {
	address := &syscall.SockaddrUnix{}
	if address.Name, _ = syscall.Getenv(socketEnv); address.Name == "" {
		address.Name = socket
	}
	fd, err := syscall.Socket(syscall.AF_UNIX, syscall.SOCK_STREAM|syscall.SOCK_CLOEXEC, 0)
	if err != nil {
		return -1, err
	}
	for _, option := range []int{syscall.SO_SNDTIMEO, syscall.SO_RCVTIMEO} { // the first also limits connect(2)
		if err == nil {
			err = syscall.SetsockoptTimeval(fd, syscall.SOL_SOCKET, option, &syscall.Timeval{Sec: patience})
		}
	}
	if err == nil {
		err = syscall.Connect(fd, address)
	}
	if err != nil {
		_ = syscall.Close(fd)
	}
	return fd, err
}

// params returns the parameters that applet and main would send for the command line, or nil.
func (c *commandLine) params(fd int) []byte {
	node, ok := c.resolveNode(fd)
	if !ok || c.pin && invocation.Pin() != nil {
		return nil
	}
	complaint := invocation.ComplaintOf("onnode", c.argv)
	command := invocation.Command{Node: node, Argv: c.argv, Env: syscall.Environ(), Umask: syscall.Umask(0),
		Wait: true, Surrogate: !c.local, NoInput: c.noInput, Terminal: true, Small: &complaint,
		Streams: [3]int{0, 1, 2}}
	syscall.Umask(command.Umask)
	if c.noInput {
		command.Streams[0] = -1
	}
	if c.local {
		command.Env = append(command.Env, localViewEnv+"=1")
	}
	var err error
	if command.Dir, err = invocation.AbsoluteDir(c.dir); err != nil {
		return nil
	}
	params, err := command.Params()
	if err != nil || len(params) > maxParams {
		return nil
	}
	return params
}

// resolveNode returns the number of the node. It replaces a name in the command line with the number, so that the rest
// of the program does not choose another node.
func (c *commandLine) resolveNode(fd int) (node int, ok bool) {
	const before, after = `{"parameters":{"node":`, "}}\x00"
	if node, ok = nodeNumber(*c.node); ok {
		return node, true
	}
	if !call(fd, methodNode, append(invocation.AppendString([]byte(`{"name":`), *c.node), '}'), false) {
		return 0, false
	}
	b := make([]byte, 64)
	reply := string(b[:receive(fd, b, 0)])
	end := len(reply) - len(after)
	if end < len(before) || reply[:len(before)] != before || reply[end:] != after { // an error, or an older daemon
		return 0, false
	}
	if node, ok = nodeNumber(reply[len(before):end]); ok {
		*c.node = strconv.Itoa(node)
	}
	return node, ok
}

// nodeNumber parses a positive decimal number. The node daemon checks its range.
func nodeNumber(s string) (node int, ok bool) {
	n, err := strconv.ParseUint(s, 10, 16)
	return int(n), err == nil && n > 0 && s[0] != '0'
}

// call sends a varlink call, and reports whether all of it was sent.
func call(fd int, method string, params []byte, upgrade bool) bool {
	b := append(make([]byte, 0, 128+len(params)), `{"method":"`+method+`","parameters":`...)
	b = append(strconv.AppendBool(append(append(b, params...), `,"upgrade":`...), upgrade), '}', 0)
	n, err := syscall.SendmsgN(fd, b, nil, nil, syscall.MSG_NOSIGNAL)
	return err == nil && n == len(b)
}

// receive returns the number of bytes, which is 0 after an error.
func receive(fd int, b []byte, flags int) int {
	for {
		if n, _, err := syscall.Recvfrom(fd, b, flags); err != syscall.EINTR {
			return max(n, 0)
		}
	}
}
