package steer

import (
	"cmp"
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

func addressed(name string, data []byte) []byte {
	return slices.Concat([]byte{byte(len(name))}, []byte(name), data)
}

func addressOf(message []byte) (name string, data []byte) {
	if len(message) == 0 || int(message[0]) >= len(message) {
		return "", nil
	}
	return string(message[1 : 1+message[0]]), message[1+message[0]:]
}

// receiveDatagram reads one that a channel can carry, or nothing. Longer ones are lost. Where refuseRights has no
// effect, a datagram arrives without its descriptors.
func receiveDatagram(fd int, room []byte) (m usock.Message, ok bool) {
	const longestName = 128
	for {
		m, size, err := usock.Receive(fd, room[:maxMessage-longestName], 0)
		if usock.CloseAll(m.Files); err != nil || size == len(m.Data) {
			return m, err == nil
		}
	}
}

// receiveMessage reads one from a channel; nil: there is none.
func receiveMessage(channel int, room []byte) []byte {
	if n, _, _ := unix.Recvfrom(channel, room, unix.MSG_DONTWAIT); n > 0 {
		return slices.Clone(room[:n])
	}
	return nil
}

// sent reports whether a message has gone, or is never going to.
func sent(fd int, message []byte, to unix.Sockaddr) bool {
	return !errors.Is(unix.Sendto(fd, message, unix.MSG_DONTWAIT|unix.MSG_NOSIGNAL, to), unix.EAGAIN)
}

// passDatagrams serves the real socket until the channel ends.
func passDatagrams(kept, channel int) {
	defer refuseRights(kept)()
	var question []byte
	var answers usock.Backlog
	for room := make([]byte, maxMessage); ; {
		if question == nil {
			if m, ok := receiveDatagram(kept, room); ok {
				question = addressed(m.From, m.Data)
			}
		}
		if answers.Flush(); !answers.Full() {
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
		if _, _ = unix.Poll(files, limit); files[0].Revents&unix.POLLRDHUP != 0 &&
			(answers.Full() || sys.Unread(channel) == 0) {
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
	fd, address, err := f.dial()
	if err != nil {
		return -1, err
	}
	refuseRights(fd)
	if alias := "@" + strings.TrimPrefix(sender, "@"); sender != "" &&
		unix.Bind(fd, &unix.SockaddrUnix{Name: alias}) != nil {
		_ = unix.Bind(fd, &unix.SockaddrUnix{}) // the kernel chooses one
	}
	if err := cmp.Or(roomForMessages(fd), unix.Connect(fd, address)); err != nil {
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
			err = unix.Sendto(fd, data, unix.MSG_DONTWAIT, nil)
		}
		if errors.Is(err, unix.EAGAIN) {
			channel, full = 0, fd
			break
		} else if errors.Is(err, unix.ECONNREFUSED) {
			f.takeAnswers(room)
			f.sendAnswers()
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
