package relay

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/proto"

	"ssi/internal/retry"
	"ssi/internal/usock"
	"ssi/ipc/relay/relaypb"
)

// How often a reply is retried, at first and at last. No event reports room at the receiver of an unconnected socket.
const firstRetry, lastRetry = 100 * time.Microsecond, 20 * time.Millisecond

// deliver sends a reply, or queues it until its receiver has room. It waits while the queue is full.
func (p *proxy) deliver(data []byte, with *relaypb.Control) error {
	if _, sent := p.link.journal.Rest(data); sent {
		return nil
	}
	files, err := p.link.reopen(with.GetFiles())
	if err != nil {
		return p.link.lose(err)
	}
	r := &reply{Reply: &relaypb.Reply{With: with, Data: slices.Clone(data)}, files: files, slot: -1}
	p.replying.Lock()
	defer p.replying.Unlock()
	if p.replies.Full() {
		p.replying.Unlock()
		p.flushUntil(func() bool { return !p.replies.Full() })
		p.replying.Lock()
	}
	if p.add(r); r.sent || !p.link.resumable {
		return nil
	}
	record, _ := proto.Marshal(r.Reply) // it has been decoded
	r.slot, err = p.link.journal.Hold(record)
	return err
}

// reply is a datagram from the far socket.
type reply struct {
	*relaypb.Reply
	files []int
	slot  int // in the journal, or -1
	sent  bool
}

// add sends or queues a reply. It is called with p.replying.
func (p *proxy) add(r *reply) {
	p.link.queuedFiles.Add(int32(len(r.files)))
	send := func() bool {
		if r.sent = p.reply(r.Data, r.files, r.With); r.sent {
			p.link.queuedFiles.Add(-int32(len(r.files)))
		}
		return r.sent
	}
	p.replies.Add(usock.Outgoing{To: string(r.With.GetName()), Size: len(r.Data), Files: r.files, Send: func() bool {
		if r.slot < 0 {
			return send()
		}
		return p.link.journal.SendHeld(r.slot, send)
	}})
	if !r.sent {
		wake(p.queued)
	}
}

// recover takes over the senders and the queued replies of the previous daemon.
func (p *proxy) recover() error {
	j := p.link.journal
	p.mu.Lock()
	for slot := range maxSenders {
		if name, who := j.Sender(slot); name != "" {
			p.senders.put(name, pathSender{who, slot})
		}
	}
	p.mu.Unlock()
	if m, ok := j.Received(); ok { // its sender's slot may have been changing
		p.remember(m.From, hearStale(m.Control).sender)
	}
	held, err := j.RecoverHeld()
	for _, h := range held {
		r := &reply{Reply: new(relaypb.Reply), slot: h.Slot}
		if err := proto.Unmarshal(h.Record, r.Reply); err != nil {
			return err
		}
		for i, f := range r.With.GetFiles() {
			if f.Offer != 0 { // only the previous daemon had the receiver's end
				p.link.logUnusable(errCrashed)
				r.With.Files[i] = describeUnusable()
			}
		}
		if r.files, err = p.link.reopen(r.With.GetFiles()); err != nil {
			return err
		}
		p.replying.Lock()
		p.add(r)
		p.replying.Unlock()
	}
	return err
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
	send := func(fd int) { _, err = p.voice.send(p.link.journal, fd, data, files, to) }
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
	p.use(func(int) { p.link.unstore(p.successor) })
	p.file.close()
}

// linger sends the replies that are still queued when the link has ended.
func (p *proxy) linger() {
	p.close()
	p.replying.Lock()
	left := p.replies
	p.replies = usock.Backlog{}
	p.replying.Unlock()
	ctx := p.link.relay.ctx
	if p.link.resumable { // see Relay.run
		ctx = context.WithoutCancel(ctx)
	}
	if n := left.Drain(ctx); n > 0 {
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
