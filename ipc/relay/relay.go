package relay

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/emptypb"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"ssi/cluster/ics"
	"ssi/cluster/iod"
	"ssi/internal/api"
	"ssi/internal/errno"
	"ssi/internal/id"
	"ssi/internal/rate"
	"ssi/internal/sys"
	"ssi/internal/usock"
	"ssi/ipc/relay/relaypb"
)

const (
	streamName, methodDeaf = "ssi.ipc.Relay", "ssi.ipc.Relay/Deaf"
	maxLinks               = 4000
	dialTime               = 30 * time.Second
)

// Call is the wish for a connection.
type Call struct {
	Kind    string // which Dialer makes it
	Address []byte // for that
	Name    string // for people
	Type    int    // of the socket; 0 for a pipe
	Who     sys.Identity
	From    id.Node // set for the Dialer
}

// Dialer makes the far end of a link. A unix.Errno in its error is that of Dial. For datagrams it is called for each
// sender, and returns a socket that is connected and has no name.
type Dialer func(context.Context, Call) (End, error)

// End is a descriptor for a link, which takes it: a connected socket of unix(7) or TCP, a socket of unix(7) for
// datagrams, or one end of a pipe that is no program's open file description.
type End struct {
	FD int
	// Shared says that programs may have this socket, too.
	Shared bool
	// More, if set, is asked when a pipe has no reader, or is empty and has no writer; it says whether to go on. In
	// the second case it is asked again at once, so it should wait a moment.
	More func(fd int) bool
	// Pending is written to a pipe before anything that the link carries.
	Pending [][]byte
	// Keep, if set, is given the Leftover of a link whose pipe has lost its readers, before Done is closed.
	Keep func(Leftover)
	// OpenWriter, if set, opens a writing end of the fifo that the link reads. If the other node stops the link, that
	// end preserves the unsent bytes and is given to Keep.
	OpenWriter func() (fd int, err error)
	// Joined, if set, is told of the link before that runs. It is not if there is none.
	Joined func(*Link)
}

// Relay is the links of a node.
type Relay struct {
	host    *iod.Host
	inView  func(func() error) error
	dialers map[string]Dialer
	pool    buffers
	near    atomic.Bool     // see file
	ctx     context.Context // ends with Run
	stop    context.CancelFunc
	wg      sync.WaitGroup

	mu     sync.Mutex
	users  rate.Shares // counts links by the user who dialed
	links  map[uint64]*Link
	offers map[uint64]offer
}

// New answers other nodes. inView calls a function on a thread that has the mounts of users.
func New(h *iod.Host, inView func(func() error) error) *Relay {
	r := &Relay{host: h, inView: inView, links: map[uint64]*Link{}, offers: map[uint64]offer{}}
	r.dialers = map[string]Dialer{kindPassed: r.takeOffer}
	r.ctx, r.stop = context.WithCancel(context.Background())
	h.Transport.HandleBulk(streamName, r.answer)
	h.Transport.Handle(methodDeaf, ics.Unary(r.deaf))
	h.API.Handle(api.MethodSockets, api.Limited(false, func(_ context.Context, c *api.Call) error {
		return c.Reply(api.SocketsReply{Sockets: r.List()})
	}))
	return r
}

// Handle sets the Dialer of a kind, before the role serves.
func (r *Relay) Handle(kind string, d Dialer) { r.dialers[kind] = d }

// Part is the relay as a part of the role.
func (r *Relay) Part() iod.Part {
	return iod.Part{Name: "sockets", Run: r.run, Status: r.status, InUse: r.InUse}
}

func (r *Relay) run(ctx context.Context) error {
	<-ctx.Done()
	r.mu.Lock()
	r.stop() // under the lock, so that admit lets none in after it
	r.mu.Unlock()
	r.wg.Wait()
	return nil
}

func (r *Relay) status() (s api.PartInfo) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if len(r.links) > 0 {
		s.Does = fmt.Sprintf("sockets and fifos relayed: %d", len(r.links))
	}
	if len(r.links) >= maxLinks {
		s.Wrong, s.Todo = "the limit of relayed sockets and fifos is reached",
			"run clients on the nodes of their servers"
	}
	return s
}

// List is the links of this node, by name.
func (r *Relay) List() []api.RelayedSocket {
	r.mu.Lock()
	links := slices.Collect(maps.Values(r.links))
	r.mu.Unlock()
	list := make([]api.RelayedSocket, 0, len(links))
	for _, l := range links {
		s := api.RelayedSocket{Kind: kindName(l.call.Type), Name: l.call.Name, Peer: l.node, Client: l.dialed,
			PID: l.Peer.PID, PeerPID: l.call.Who.PID}
		if l.dialed {
			s.PID, s.PeerPID = s.PeerPID, s.PID
		}
		list = append(list, s)
	}
	slices.SortFunc(list, func(a, b api.RelayedSocket) int {
		return cmp.Or(cmp.Compare(a.Name, b.Name), cmp.Compare(a.PID, b.PID), cmp.Compare(a.PeerPID, b.PeerPID))
	})
	return list
}

func kindName(kind int) string {
	return map[int]string{0: "fifo", unix.SOCK_STREAM: "stream", unix.SOCK_SEQPACKET: "seqpacket",
		unix.SOCK_DGRAM: "dgram"}[kind]
}

// Dial has a node make the far end of a link, which the caller must Join or Close. ctx bounds only that. sys.Errno of
// the error is for the program: that of the Dialer, ENOBUFS at a limit, ECONNREFUSED if the node does not answer.
func (r *Relay) Dial(ctx context.Context, n id.Node, c Call) (*Link, error) {
	l, err := r.dial(ctx, n, c)
	if err != nil {
		return nil, fmt.Errorf("connect to %s on node %d: %w", c.Name, n, err)
	}
	return l, nil
}

func (r *Relay) dial(ctx context.Context, n id.Node, c Call) (*Link, error) {
	ctx, cancel := r.host.WithTimeout(iod.ThroughOutages(ctx), dialTime)
	defer cancel()
	header, err := proto.Marshal(&relaypb.Request{Kind: c.Kind, Address: c.Address, Name: []byte(c.Name),
		Type: int32(c.Type), Who: identityToWire(c.Who)})
	if err != nil {
		return nil, err
	}
	s, err := r.host.Open(ctx, n, streamName, header)
	if errno.Is(err, errno.Full) {
		return nil, unix.ENOBUFS
	} else if err != nil {
		return nil, fmt.Errorf("%w: %w", unix.ECONNREFUSED, err)
	}
	l := r.newLink(n, c, s)
	var answer relaypb.Answer
	stop := context.AfterFunc(ctx, func() { ics.Abort(s) })
	if err = l.frames.message(frameAnswer, &answer); !stop() || err != nil {
		err = fmt.Errorf("%w: %w", unix.ECONNREFUSED, cmp.Or(context.Cause(ctx), err))
	} else if answer.Errno != 0 {
		err = unix.Errno(answer.Errno)
	} else {
		l.dialed, l.number = true, answer.Link
		l.Peer, l.PeerName = identityFromWire(answer.Peer), string(answer.PeerName)
		err = r.admit(l)
	}
	if err != nil {
		_ = s.Close()
		return nil, err
	}
	return l, nil
}

// answer serves the stream of a Dial.
func (r *Relay) answer(ctx context.Context, from ics.Remote, header []byte, s ics.Stream) {
	var request relaypb.Request
	if proto.Unmarshal(header, &request) != nil {
		return
	}
	l := r.newLink(from.Node, Call{Kind: request.Kind, Address: request.Address, Name: string(request.Name),
		Type: int(request.Type), Who: identityFromWire(request.Who), From: from.Node}, s)
	l.number = rand.Uint64()
	end, err := l.dialHere(ctx)
	if err == nil {
		l.Peer, _ = PeerOf(end.FD) // only a connection of unix(7) has one
		_, l.PeerName = usock.Names(end.FD)
		if err = r.admit(l); err != nil {
			_ = unix.Close(end.FD)
		} else {
			err = l.take(end)
		}
	}
	answer := &relaypb.Answer{Errno: uint32(sys.Errno(err)), Link: l.number, Peer: identityToWire(l.Peer),
		PeerName: []byte(l.PeerName)}
	if failed := l.send(appendMessage(nil, frameAnswer, answer)); failed != nil {
		l.Close()
	}
	if err == nil {
		l.run()
	}
}

// dialHere calls the Dialer of a link that another node has dialed.
func (l *Link) dialHere(ctx context.Context) (End, error) {
	dial := l.relay.dialers[l.call.Kind]
	if dial == nil {
		return End{}, unix.ECONNREFUSED
	}
	ctx, cancel := context.WithTimeout(ctx, dialTime)
	defer cancel()
	return dial(ctx, l.call)
}

// admit counts a link until its finish.
func (r *Relay) admit(l *Link) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	switch {
	case r.ctx.Err() != nil:
		return unix.ECONNREFUSED
	case !r.users.Allows(l.call.Who.EUID, maxLinks):
		return unix.ENOBUFS
	}
	r.links[l.number] = l
	r.users.Add(l.call.Who.EUID)
	r.wg.Add(1)
	l.release = context.AfterFunc(r.ctx, l.Close)
	return nil
}

// forget takes a link that has ended off the list, and closes what it has offered in vain.
func (r *Relay) forget(l *Link) {
	r.mu.Lock()
	delete(r.links, l.number)
	r.users.Remove(l.call.Who.EUID)
	var left []int
	maps.DeleteFunc(r.offers, func(_ uint64, o offer) bool {
		if o.link == l {
			left = append(left, o.fd)
		}
		return o.link == l
	})
	r.mu.Unlock()
	usock.CloseAll(left)
	l.release()
	r.wg.Done()
}

// deaf is told beside the stream, on which the news may be stuck behind what nobody reads.
func (r *Relay) deaf(_ context.Context, number *wrapperspb.UInt64Value) (*emptypb.Empty, error) {
	r.mu.Lock()
	l := r.links[number.GetValue()]
	r.mu.Unlock()
	if l != nil {
		if end := l.joined(); end != nil {
			end.refuse()
		}
	}
	return &emptypb.Empty{}, nil
}

// InUse reports whether there is a link.
func (r *Relay) InUse() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return len(r.links)+len(r.offers) > 0
}
