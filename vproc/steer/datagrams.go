package steer

import (
	"cmp"
	"encoding/binary"
	"errors"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
	"ssi/internal/usock"
)

// The channel of a socket of datagrams carries these both ways, each after the length of a name in a byte and that
// name: of its sender toward the process, and of its receiver back. For each sender the forwarder has a proxy, a
// socket with an abstract name to which the process can answer: the sender's own, or its path after an "@".

// maxProxies is how many senders the process can answer: the last ones.
const maxProxies = 256

type proxy struct {
	fd            int
	sender, alias string
}

// The long form of a message is padded to at least longSize bytes, and ends with its real length. Older nodes would
// silently truncate a message between maxMessage and longSize; a longer one makes them close the channel.
const longSize = 2 * maxMessage

func addressed(name string, data []byte) []byte {
	message := slices.Concat([]byte{byte(len(name))}, []byte(name), data)
	if size := len(message); size > maxMessage {
		message = append(message, make([]byte, max(0, longSize-size))...)
		return binary.BigEndian.AppendUint32(message, uint32(size))
	}
	return message
}

func addressOf(message []byte) (name string, data []byte) {
	if end := len(message) - lengthSize; end >= longSize {
		message = message[:min(end, int(binary.BigEndian.Uint32(message[end:])))]
	}
	if len(message) == 0 || int(message[0]) >= len(message) {
		return "", nil
	}
	return string(message[1 : 1+message[0]]), message[1+message[0]:]
}

// receiveDatagram reads one, into room if it fits. Where refuseRights has no effect, it loses its descriptors.
func receiveDatagram(fd int, room []byte) (m usock.Message, ok bool) {
	size, err := usock.NextSize(fd)
	if err != nil {
		return m, false
	} else if size > len(room) {
		room = make([]byte, size)
	}
	m, size, err = usock.Receive(fd, room, 0)
	usock.CloseAll(m.Files)
	return m, err == nil && size == len(m.Data)
}

// receiveMessage reads one from a channel; nil: there is none.
func receiveMessage(channel int, room []byte) []byte {
	if m, ok := receiveDatagram(channel, room); ok && len(m.Data) > 0 {
		return slices.Clone(m.Data)
	}
	return nil
}

// send is sendmsg(2) without waiting. It enlarges the send buffer for a long message.
func send(fd int, message []byte, to unix.Sockaddr) (int, error) {
	const flags = unix.MSG_DONTWAIT | unix.MSG_NOSIGNAL
	n, err := unix.SendmsgN(fd, message, nil, to, flags)
	if errors.Is(err, unix.EMSGSIZE) && sys.OnThread(func() error { // this thread may have the rights of a user
		return unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_SNDBUFFORCE, len(message))
	}) == nil {
		return unix.SendmsgN(fd, message, nil, to, flags)
	}
	return n, err
}

// sent reports whether a message has gone, or is never going to.
func sent(fd int, message []byte, to unix.Sockaddr) bool {
	_, err := send(fd, message, to)
	return !errors.Is(err, unix.EAGAIN)
}

// serveDatagrams serves the real socket, and then sends the answers that its process has left. It sends as the user,
// who may not write to all sockets.
func (s *Steering) serveDatagrams(kept, channel int, user sys.Credentials) error {
	var answers usock.Backlog
	err := sys.As(user, func() error { passDatagrams(kept, channel, &answers); return nil })
	if err != nil || answers.Empty() {
		return err
	}
	_ = usock.Widen(kept) // receivers that are connected to it accept no other sender
	next, err := usock.Successor(kept)
	if err != nil {
		return err
	}
	defer func() { _ = unix.Close(next) }()
	return sys.As(user, func() error {
		answers.Flush()
		err := unix.Dup3(next, kept, unix.O_CLOEXEC) // this closes the real socket
		answers.Drain(s.ctx)
		return err
	})
}

// passDatagrams serves the real socket until the channel ends.
func passDatagrams(kept, channel int, answers *usock.Backlog) {
	defer refuseRights(kept)()
	var question []byte
	ending := false // what the channel still holds is bounded by its buffer
	for room := make([]byte, maxMessage); ; {
		if question == nil {
			if m, ok := receiveDatagram(kept, room); ok {
				question = addressed(m.From, m.Data)
			}
		}
		if answers.Flush(); !answers.Full() || ending {
			if to, data := addressOf(receiveMessage(channel, room)); to != "" {
				answers.Add(usock.Outgoing{To: to, Size: len(data),
					Send: func() bool { return sent(kept, data, &unix.SockaddrUnix{Name: to}) }})
			}
		}
		events, limit := int16(unix.POLLIN), -1
		if answers.Full() {
			events = 0
		}
		if !answers.Empty() { // no event reports room at their receivers
			limit = int(backlogTime.Milliseconds())
		}
		files := []unix.PollFd{{Fd: int32(channel), Events: events | unix.POLLRDHUP}, {Fd: -1, Events: unix.POLLIN}}
		if question == nil || sent(channel, question, nil) {
			question, files[1].Fd = nil, int32(kept)
		} else {
			files[0].Events |= unix.POLLOUT
		}
		_, _ = unix.Poll(files, limit)
		if ending = files[0].Revents&unix.POLLRDHUP != 0; ending && sys.Unread(channel) == 0 {
			return
		}
	}
}

// proxyOf finds or makes that of a sender; "" is all that have no name.
func (f *forwarder) proxyOf(sender string) (int, error) {
	if i := slices.IndexFunc(f.proxies, func(p proxy) bool { return p.sender == sender }); i >= 0 {
		p := f.proxies[i]
		f.proxies = append(slices.Delete(f.proxies, i, i+1), p)
		return p.fd, nil
	}
	fd, err := f.socket()
	if err != nil {
		return -1, err
	}
	refuseRights(fd)
	if alias := "@" + strings.TrimPrefix(sender, "@"); sender != "" &&
		unix.Bind(fd, &unix.SockaddrUnix{Name: alias}) != nil {
		_ = unix.Bind(fd, &unix.SockaddrUnix{}) // the kernel chooses one
	}
	if err := cmp.Or(roomForMessages(fd), unix.Connect(fd, f.address())); err != nil {
		_ = unix.Close(fd)
		return -1, err
	}
	if len(f.proxies) >= maxProxies {
		f.takeAnswer(f.proxies[0], make([]byte, maxMessage))
		_ = unix.Close(f.proxies[0].fd)
		f.proxies = f.proxies[1:]
	}
	alias, _ := usock.Names(fd)
	f.proxies = append(f.proxies, proxy{fd, sender, alias})
	return fd, nil
}

// takeAnswer takes one that waits in a proxy, and reports whether there was one.
func (f *forwarder) takeAnswer(p proxy, room []byte) bool {
	m, ok := receiveDatagram(p.fd, room)
	if ok {
		f.Answers = append(f.Answers, addressed(p.sender, m.Data))
	}
	return ok
}

// takeAnswers takes all of a process that sends no more.
func (f *forwarder) takeAnswers(room []byte) {
	for _, p := range f.proxies {
		for f.takeAnswer(p, room) {
		}
	}
}

func (f *forwarder) sendAnswers() {
	for len(f.Answers) > 0 && sent(f.channel, f.Answers[0], nil) {
		f.Answers = f.Answers[1:]
	}
}

// flushAnswers sends all that a process has answered before it closed the socket, unless the channel ends first.
func (f *forwarder) flushAnswers(room []byte) {
	f.takeAnswers(room)
	for f.sendAnswers(); len(f.Answers) > 0; f.sendAnswers() {
		files := []unix.PollFd{{Fd: int32(f.alarm), Events: unix.POLLIN}, {Fd: int32(f.channel), Events: unix.POLLOUT}}
		if _, _ = unix.Poll(files, -1); files[0].Revents != 0 {
			return
		}
	}
}

// forwardDatagrams passes on what it can, and waits.
func (f *forwarder) forwardDatagrams(room []byte) verdict {
	if len(f.Unread) == 0 {
		if message := receiveMessage(f.channel, room); message != nil {
			f.Unread = [][]byte{message}
		}
	}
	channel, full := int16(unix.POLLIN), -1
	for ; len(f.Unread) > 0; f.Unread = f.Unread[1:] {
		sender, data := addressOf(f.Unread[0])
		fd, err := f.proxyOf(sender)
		if err == nil {
			_, err = send(fd, data, nil)
		}
		if errors.Is(err, unix.EAGAIN) {
			channel, full = 0, fd
			break
		} else if errors.Is(err, unix.ECONNREFUSED) {
			return end
		}
	}
	f.sendAnswers()
	files := []unix.PollFd{{Fd: int32(full), Events: unix.POLLOUT}}
	if len(f.Answers) > 0 {
		return f.await(lookTime, channel|unix.POLLOUT, files...)
	}
	for _, p := range f.proxies {
		files = append(files, unix.PollFd{Fd: int32(p.fd), Events: unix.POLLIN})
	}
	v := f.await(lookTime, channel, files...)
	for i, p := range f.proxies {
		if files[1+i].Revents != 0 {
			f.takeAnswer(p, room)
		}
	}
	return v
}

// describeDatagrams notes what is on its way in a forwarder that was halted; fd is its substitute.
func (f *forwarder) describeDatagrams(fd int, named *Named) error {
	f.takeAnswers(make([]byte, maxMessage))
	senders := map[string]string{}
	for _, p := range f.proxies {
		named.Senders, senders[p.alias] = append(named.Senders, []byte(p.sender)), p.sender
	}
	unread, err := usock.Peek(fd)
	for _, m := range unread {
		usock.CloseAll(m.Files)
		named.Unread = append(named.Unread, addressed(cmp.Or(senders[m.From], m.From), m.Data))
	}
	named.Unread, named.Answers = append(named.Unread, f.Unread...), f.Answers
	return err
}
