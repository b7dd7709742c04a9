package steer

import (
	"cmp"
	"encoding/binary"
	"errors"
	"io"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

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

// loadDatagrams creates the queues and proxies that f.Named describes.
func (f *forwarder) loadDatagrams() (err error) {
	if f.unread, err = newQueue(f.Unread); err == nil {
		f.answers, err = newQueue(f.Answers)
	}
	for _, sender := range f.Senders {
		if err == nil {
			_, err = f.addProxy(string(sender))
		}
	}
	f.Unread, f.Answers = nil, nil
	return err
}

// resumeDatagrams takes the stored proxies, and finishes an interrupted move.
func (f *forwarder) resumeDatagrams(proxies []int) {
	for i, fd := range proxies {
		alias, _ := usock.Names(fd)
		f.proxies = append(f.proxies, proxy{fd, string(f.Senders[i]), alias})
	}
	f.settle(append([]int{f.channel, f.unread[0], f.answers[0]}, proxies...)...)
}

// proxyOf finds or makes that of a sender; "" is all that have no name.
func (s *Steering) proxyOf(f *forwarder, sender string) (int, error) {
	if i := slices.IndexFunc(f.proxies, func(p proxy) bool { return p.sender == sender }); i >= 0 {
		p := f.proxies[i]
		f.proxies = append(slices.Delete(f.proxies, i, i+1), p)
		return p.fd, nil
	}
	fd, err := f.addProxy(sender)
	if err == nil {
		s.warnLost(f.save())
	}
	return fd, err
}

func (f *forwarder) addProxy(sender string) (int, error) {
	fd, err := f.socket()
	if err != nil {
		return -1, err
	}
	if !f.passes {
		refuseRights(fd)
	}
	if alias := "@" + strings.TrimPrefix(sender, "@"); sender != "" && usock.BindAbstract(fd, alias) != nil {
		_ = unix.Bind(fd, &unix.SockaddrUnix{}) // the kernel chooses one
	}
	if err := cmp.Or(roomForMessages(fd), f.dial(fd)); err != nil {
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
	m, ok := peekDatagram(p.fd, room)
	return ok && f.moved(p.fd, f.answers[1], "", addressed(p.sender, m.Data))
}

// takeAnswers takes all of a process that sends no more.
func (f *forwarder) takeAnswers(room []byte) {
	for _, p := range f.proxies {
		for f.takeAnswer(p, room) {
		}
	}
}

// sendAnswers reports whether the channel has taken all answers.
func (f *forwarder) sendAnswers(room []byte) bool {
	for {
		message := peekMessage(f.answers[0], room)
		if message == nil || !f.moved(f.answers[0], f.channel, "", message) {
			return message == nil
		}
	}
}

// flushAnswers sends all that a process has answered before it closed the socket, unless the channel ends first.
func (f *forwarder) flushAnswers(room []byte) {
	f.takeAnswers(room)
	for !f.sendAnswers(room) {
		files := []unix.PollFd{{Fd: int32(f.alarm), Events: unix.POLLIN}, {Fd: int32(f.channel), Events: unix.POLLOUT}}
		if _, _ = unix.Poll(files, -1); files[0].Revents != 0 {
			return
		}
	}
}

// deliver moves the first message of a socket to the substitute, and returns the proxy that it used. The error is
// io.EOF if there is no message.
func (s *Steering) deliver(f *forwarder, from int, room []byte) (int, error) {
	message := peekMessage(from, room)
	if message == nil {
		return -1, io.EOF
	}
	sender, data := addressOf(message)
	fd, err := s.proxyOf(f, sender)
	if err != nil {
		f.remove(from)
		return -1, err
	}
	return fd, f.move(from, fd, "", data)
}

// forwardDatagrams passes on what it can, and waits.
func (s *Steering) forwardDatagrams(f *forwarder, room []byte) verdict {
	fd, err := s.deliver(f, f.unread[0], room)
	if errors.Is(err, io.EOF) {
		fd, err = s.deliver(f, f.channel, room)
	}
	channel, files := int16(unix.POLLIN), []unix.PollFd{{Fd: int32(f.unread[0]), Events: unix.POLLIN}}
	if errors.Is(err, unix.EAGAIN) {
		channel, files[0] = 0, unix.PollFd{Fd: int32(fd), Events: unix.POLLOUT}
	} else if errors.Is(err, unix.ECONNREFUSED) {
		return end
	}
	if !f.sendAnswers(room) {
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
	unread, err := peekAll(fd)
	for _, m := range unread {
		named.Unread = append(named.Unread, addressed(cmp.Or(senders[m.From], m.From), m.Data))
	}
	queued, err1 := f.unread.messages()
	answers, err2 := f.answers.messages()
	named.Unread, named.Answers = append(named.Unread, queued...), answers
	return cmp.Or(err, err1, err2)
}
