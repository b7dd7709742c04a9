package relay

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/retry"
	"ssi/internal/usock"
	"ssi/ipc/relay/relaypb"
)

// How often a reply is retried, at first and at last. No event reports room at the receiver of an unconnected socket.
const firstRetry, lastRetry = 100 * time.Microsecond, 20 * time.Millisecond

// deliver sends a reply, or queues it until its receiver has room. It waits while the queue is full.
func (p *proxy) deliver(data []byte, with *relaypb.Control) error {
	files, err := p.link.reopen(with.GetFiles())
	if err != nil {
		return p.link.lose(err)
	}
	data = slices.Clone(data)
	p.replying.Lock()
	p.replies.Add(usock.Outgoing{To: string(with.GetName()), Size: len(data), Files: files,
		Send: func() bool { return p.reply(data, files, with) }})
	queued, full := !p.replies.Empty(), p.replies.Full()
	p.replying.Unlock()
	if full {
		p.flushUntil(func() bool { return !p.replies.Full() })
	}
	if queued {
		select {
		case p.queued <- struct{}{}:
		default:
		}
	}
	return nil
}

// reply is the Send of a usock.Outgoing. A reply to a socket that no longer exists is dropped.
func (p *proxy) reply(data []byte, files []int, with *relaypb.Control) bool {
	to := string(with.GetName())
	if !usock.Abstract(to) {
		fd, err := p.find(to)
		if err != nil {
			return true
		}
		defer func() { _ = unix.Close(fd) }()
		to = PathOf(fd)
	}
	var err error
	p.voice.become(with.GetSender())
	send := func(fd int) { _, err = p.voice.send(nil, fd, data, files, to) }
	if !p.use(send) && p.successor >= 0 {
		send(p.successor)
	}
	return !errors.Is(err, unix.EAGAIN)
}

// flushUntil retries queued replies until done, which is called with p.replying held, or until the link ends.
func (p *proxy) flushUntil(done func() bool) {
	for range retry.Until(p.link.ctx, firstRetry, lastRetry) {
		p.replying.Lock()
		p.replies.Flush()
		stop := done()
		if p.replying.Unlock(); stop {
			return
		}
	}
}

// close closes the socket, by which senders learn that the far one is closed. Queued replies are left for linger.
func (p *proxy) close() {
	p.replying.Lock()
	defer p.replying.Unlock()
	if !p.replies.Empty() {
		p.use(func(fd int) {
			_ = usock.Widen(fd) // receivers that are connected to it accept no other sender
			var err error
			if p.successor, err = usock.Successor(fd); err != nil {
				_ = p.link.lose(refusal{fmt.Errorf("keep the replies of a closed socket: %w", err)})
			}
		})
		p.replies.Flush()
	}
	p.file.close()
}

// linger sends the replies that are still queued when the link has ended.
func (p *proxy) linger() {
	p.close()
	p.replying.Lock()
	left := p.replies
	p.replies = usock.Backlog{}
	p.replying.Unlock()
	if n := left.Drain(p.link.relay.ctx); n > 0 {
		_ = p.link.lose(refusal{fmt.Errorf("iod is stopping before %d replies could be delivered", n)})
	}
	_ = unix.Close(p.successor)
}

// retryReplies sends queued replies until stop is closed.
func (p *proxy) retryReplies(stop <-chan struct{}) {
	for {
		select {
		case <-p.queued:
			p.flushUntil(func() bool { return p.replies.Empty() || p.closed.Load() })
		case <-stop:
			return
		}
	}
}
