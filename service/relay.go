package service

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/coreos/go-systemd/v22/activation"
	godbus "github.com/godbus/dbus/v5"
	"golang.org/x/sys/unix"

	"ssi/internal/id"
	"ssi/internal/retry"
	"ssi/internal/sys"
)

const (
	maxMessage  = 1 << 24         // bytes; systemd's own are below 1 MB
	maxLine     = 4096            // bytes of one line before the messages
	dialTime    = 5 * time.Second // for systemd to take a connection
	headerBytes = 16
)

// Sockets where systemd takes orders.
const (
	RelaySocket   = "/run/ssi/systemctl"          // of a Relay
	HereSocket    = "/run/ssi/systemctl-here"     // the same for units of this node, wherever they belong
	SystemdSocket = "/run/ssi/systemd-private"    // systemd's own
	BusSocket     = "/run/dbus/system_bus_socket" // for other users than root
)

// RunRelay passes on the orders that come to the sockets which systemd has opened for this process: RelaySocket, then
// HereSocket.
func RunRelay(far func(n id.Node) *exec.Cmd) error {
	listeners, err := activation.Listeners()
	if err != nil || len(listeners) != 2 {
		return fmt.Errorf("systemd passed %d sockets: %w", len(listeners), cmp.Or(err, errors.New("expected two")))
	}
	failed := make(chan error, len(listeners))
	go func() { failed <- (&Relay{Systemd: SystemdSocket}).Serve(listeners[1]) }()
	clusterwide := &Relay{Systemd: SystemdSocket, Far: far, Routes: loadRoutes, planner: &planner{}}
	go func() { failed <- clusterwide.Serve(listeners[0]) }()
	return <-failed
}

// RelayBus passes on what one client says to the system bus; see unixexec in the specification of D-Bus. It has the
// rights of that client, and no more, on all nodes.
func RelayBus(conn net.Conn, far func(n id.Node) *exec.Cmd) {
	(&Relay{Systemd: BusSocket, Far: far, Routes: loadRoutes}).talk(conn)
}

// Relay passes the orders of clients (systemctl(1)) on to systemd, each to that of the node where its unit runs.
type Relay struct {
	Systemd string // socket of systemd of this node
	// Far is the command that reaches Stdio on a node; nil: all goes to systemd of this one.
	Far func(n id.Node) *exec.Cmd
	// Routes tells where services run.
	Routes func() routes

	planner *planner // nil: each request goes to one node
}

// Serve answers clients until the listener is closed.
func (r *Relay) Serve(l net.Listener) error {
	var wg sync.WaitGroup
	defer wg.Wait()
	for {
		c, err := l.Accept()
		if errors.Is(err, net.ErrClosed) {
			return nil
		}
		if err != nil {
			return err
		}
		wg.Go(func() { r.talk(c) })
	}
}

// Stdio connects standard input and output with the socket of systemd, for the Relay of another node.
func Stdio(socket string, in io.Reader, out io.Writer) error {
	c, err := net.DialTimeout("unix", socket, dialTime)
	if err != nil {
		return err
	}
	defer func() { _ = c.Close() }()
	go func() {
		_, _ = io.Copy(c, in)
		_ = c.Close()
	}()
	if _, err = io.Copy(out, c); errors.Is(err, net.ErrClosed) {
		return nil // the other side has ended
	}
	return err
}

// client is one connection of a client, with those to systemd of all nodes that it asks.
type client struct {
	*Relay
	conn    net.Conn
	here    net.Conn
	there   map[id.Node]*far // of talk alone
	wg      sync.WaitGroup   // what waits for answers
	known   atomic.Pointer[routes]
	several atomic.Bool // there is not empty

	mu    sync.Mutex       // guards writes to conn
	lists map[uint32]*list // by the serial of the question
}

// far is the way to systemd of another node.
type far struct {
	io.WriteCloser
	ended atomic.Bool

	mu   sync.Mutex
	open map[uint32]*godbus.Message // calls without an answer, by their serial
}

// asked notes a call.
func (f *far) asked(m *godbus.Message) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.open[m.Serial()] = m
}

// answered notes that a call has its answer, and reports whether it had none.
func (f *far) answered(serial uint32) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	_, open := f.open[serial]
	delete(f.open, serial)
	return open
}

func (r *Relay) talk(conn net.Conn) {
	here, err := net.DialTimeout("unix", r.Systemd, dialTime)
	if err != nil {
		_ = conn.Close()
		return
	}
	c := &client{Relay: r, conn: conn, here: here, there: map[id.Node]*far{}, lists: map[uint32]*list{}}
	c.known.Store(new(routes))
	defer c.wg.Wait()
	defer func() { _ = errors.Join(conn.Close(), here.Close()) }()
	c.wg.Go(func() {
		c.answers(bufio.NewReader(here), 0, nil)
		_ = conn.Close() // systemd has gone
	})
	from := bufio.NewReader(conn)
	for line := ""; strings.TrimSpace(line) != "BEGIN"; { // the client says who it is
		if line, err = readLine(from); err != nil {
			return
		}
		if _, err := here.Write([]byte(line)); err != nil {
			return
		}
	}
	if awaitRead(here) != nil {
		return
	}
	defer func() {
		for _, w := range c.there {
			_ = w.Close()
		}
	}()
	for {
		raw, err := readMessage(from)
		if err != nil {
			return
		}
		if err := c.pass(raw); err != nil {
			return
		}
	}
}

// awaitRead waits until systemd has read the lines before the messages. A message that it reads together with them it
// does not look at until the next one comes, and the client would wait for ever.
func awaitRead(conn net.Conn) error {
	ctx, cancel := context.WithTimeout(context.Background(), jobTime)
	defer cancel()
	for range retry.Until(ctx, 100*time.Microsecond, 20*time.Millisecond) {
		unread := 0
		err := sys.Control(conn.(*net.UnixConn), func(fd int) (err error) {
			unread, err = unix.IoctlGetInt(fd, unix.SIOCOUTQ)
			return err
		})
		if err != nil || unread == 0 {
			return err
		}
	}
	return context.Cause(ctx)
}

// pass has a message go where its unit runs.
func (c *client) pass(raw []byte) error {
	var n id.Node
	var m *godbus.Message
	if c.Far != nil {
		r := c.Routes()
		c.known.Store(&r)
		if m = decode(raw); m != nil && c.planner != nil && r.Self != 0 {
			if handled, err := c.spread(m, r); handled {
				return err
			}
		}
		if m != nil && listsUnits(m) && !r.none() {
			return c.askAll(m, raw, r)
		}
		if m != nil {
			n = c.known.Load().node(unitOf(m)) // spread may have waited for a move
		}
	}
	if n == 0 {
		_, err := c.here.Write(raw)
		return err
	}
	f, err := c.reach(n)
	if err != nil {
		return c.refuse(m, n, err)
	}
	f.asked(m)
	if _, err := f.Write(raw); (err != nil || f.ended.Load()) && f.answered(m.Serial()) {
		return c.refuse(m, n, cmp.Or(err, io.ErrClosedPipe))
	}
	return nil
}

// reach is the connection to systemd of another node.
func (c *client) reach(n id.Node) (*far, error) {
	if f := c.there[n]; f != nil && !f.ended.Load() {
		return f, nil
	}
	cmd := c.Far(n)
	var said bytes.Buffer
	cmd.Stderr = &said
	in, from, err := startPiped(cmd)
	if err != nil {
		return nil, err
	}
	if err := c.greet(in, from); err != nil {
		_ = in.Close()
		return nil, fmt.Errorf("%w: %s", cmp.Or(cmd.Wait(), err), strings.TrimSpace(said.String()))
	}
	f := &far{WriteCloser: in, open: map[uint32]*godbus.Message{}}
	c.there[n] = f
	c.several.Store(true)
	c.wg.Go(func() {
		c.answers(from, n, f)
		_ = in.Close()
		err := cmd.Wait()
		f.ended.Store(true)
		f.mu.Lock()
		open := slices.Collect(maps.Values(f.open))
		f.mu.Unlock()
		for _, m := range open {
			if f.answered(m.Serial()) {
				_ = c.refuse(m, n,
					fmt.Errorf("%w: %s", cmp.Or(err, io.ErrUnexpectedEOF), strings.TrimSpace(said.String())))
			}
		}
	})
	return f, nil
}

// startPiped starts a command, and returns its input and output.
func startPiped(cmd *exec.Cmd) (io.WriteCloser, *bufio.Reader, error) {
	in, err := cmd.StdinPipe()
	if err != nil {
		return nil, nil, err
	}
	out, err := cmd.StdoutPipe()
	if err != nil {
		return nil, nil, err
	}
	return in, bufio.NewReader(out), cmd.Start()
}

// greet begins the talk with another node.
func (r *Relay) greet(to io.Writer, from *bufio.Reader) error {
	if _, err := fmt.Fprintf(to, "\x00AUTH EXTERNAL %x\r\nBEGIN\r\n", strconv.Itoa(os.Geteuid())); err != nil {
		return err
	}
	if _, err := readLine(from); err != nil || r.Systemd != BusSocket {
		return err
	}
	if err := askBus(to, from, "Hello"); err != nil {
		return err
	}
	return askBus(to, from, "AddMatch", "sender='org.freedesktop.systemd1',member='JobRemoved'")
}

// askBus calls a method of the bus itself, and waits for its answer.
func askBus(to io.Writer, from *bufio.Reader, method string, args ...any) error {
	const bus = "org.freedesktop.DBus"
	raw, err := encode(&godbus.Message{Type: godbus.TypeMethodCall, Body: args,
		Headers: map[godbus.HeaderField]godbus.Variant{
			godbus.FieldDestination: godbus.MakeVariant(bus), godbus.FieldInterface: godbus.MakeVariant(bus),
			godbus.FieldPath:      godbus.MakeVariant(godbus.ObjectPath("/org/freedesktop/DBus")),
			godbus.FieldMember:    godbus.MakeVariant(method),
			godbus.FieldSignature: godbus.MakeVariant(godbus.SignatureOf(args...)),
		}})
	if err == nil {
		_, err = to.Write(raw)
	}
	for err == nil {
		if raw, err = readMessage(from); err == nil && godbus.Type(raw[1]) != godbus.TypeSignal {
			break
		}
	}
	return err
}

// answers passes on what systemd of a node says; f is the way to it, nil for that of this node. The lines before the
// messages are for the client from here only.
func (c *client) answers(from *bufio.Reader, n id.Node, f *far) {
	for {
		first, err := from.Peek(1)
		if err != nil {
			return
		}
		if first[0] == 'l' || first[0] == 'B' { // the byte order of a message
			break
		}
		line, err := readLine(from)
		if err != nil || f == nil && c.say([]byte(line)) != nil {
			return
		}
	}
	for {
		raw, err := readMessage(from)
		if err != nil {
			return
		}
		var m *godbus.Message
		r := c.known.Load()
		if c.several.Load() || c.gathers() { // systemd says thousands of things when it reads its units anew
			m = decode(raw)
		}
		if m != nil && m.Type == godbus.TypeSignal { // jobs of two nodes may have the same number
			if unit := unitOf(m); unit == "" && n != 0 || unit != "" && r.node(unit) != n {
				continue
			}
		}
		serial := uint32(0) // of no call
		if m != nil {
			serial, _ = m.Headers[godbus.FieldReplySerial].Value().(uint32)
		}
		if f != nil {
			f.answered(serial)
		}
		if c.answer(n, serial, m, raw) != nil {
			return
		}
	}
}

func (c *client) say(b []byte) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	_, err := c.conn.Write(b)
	return err
}

// refuse answers a call with an error.
func (c *client) refuse(m *godbus.Message, n id.Node, cause error) error {
	text := fmt.Sprintf("systemd of node %d, where it runs: %v", n, cause)
	e := godbus.Message{Type: godbus.TypeError, Flags: godbus.FlagNoReplyExpected, Body: []any{text},
		Headers: map[godbus.HeaderField]godbus.Variant{
			godbus.FieldReplySerial: godbus.MakeVariant(m.Serial()),
			godbus.FieldErrorName:   godbus.MakeVariant("org.freedesktop.DBus.Error.NoServer"),
			godbus.FieldSignature:   godbus.MakeVariant(godbus.SignatureOf("")),
		}}
	raw, err := encode(&e)
	if err != nil {
		return err
	}
	return c.answer(n, m.Serial(), nil, raw)
}

func readLine(r *bufio.Reader) (string, error) {
	var b strings.Builder
	for b.Len() < maxLine {
		c, err := r.ReadByte()
		if err != nil {
			return "", err
		}
		b.WriteByte(c)
		if c == '\n' {
			return b.String(), nil
		}
	}
	return "", errors.New("unterminated line")
}

// readMessage reads one message of D-Bus as it is; see its specification, "Message Format".
func readMessage(r *bufio.Reader) ([]byte, error) {
	head, err := r.Peek(headerBytes)
	if err != nil {
		return nil, err
	}
	order := binary.ByteOrder(binary.LittleEndian)
	if head[0] == 'B' {
		order = binary.BigEndian
	}
	fields, body := uint64(order.Uint32(head[12:])), uint64(order.Uint32(head[4:]))
	size := headerBytes + (fields+7)/8*8 + body
	if size > maxMessage {
		return nil, fmt.Errorf("a message of %d bytes", size)
	}
	raw := make([]byte, size)
	_, err = io.ReadFull(r, raw)
	return raw, err
}

// decode is what a message says; nil for one that has files with it: systemd of this node says what it thinks of that.
func decode(raw []byte) *godbus.Message {
	m, err := godbus.DecodeMessage(bytes.NewReader(raw))
	if err != nil {
		return nil
	}
	return m
}
