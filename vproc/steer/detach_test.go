package steer

import (
	"bytes"
	"errors"
	"net/netip"
	"os"
	"runtime"
	"strings"
	"testing"

	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/proto"

	"ssi/internal/testkit"
	"ssi/internal/usock"
	"ssi/vproc/socket"
)

// job is a migration group that leaves the owner for good. Each descriptor stands for one process.
type job struct {
	*twoNodes
	old, fds     []int
	departures   []*Departure
	arrivals     []*Arrival
	descriptions [][]byte
	web          *socket.Web // may be nil
}

func (n *twoNodes) quiet(fds ...int) *job {
	j := &job{twoNodes: n, old: fds}
	for _, fd := range fds {
		d, err := n.owner.Depart(os.Getpid(), 0)
		testkit.Must(n.t, err)
		d.Detach, j.departures = true, append(j.departures, d)
		quiet(d, fd)
	}
	return j
}

func (j *job) dump() error {
	for i, d := range j.departures {
		description, err := j.take(d, j.old[i])
		if err != nil {
			return err
		}
		j.descriptions = append(j.descriptions, description)
	}
	return CheckGroup(j.departures...)
}

func (j *job) restore() error {
	for _, description := range j.descriptions {
		a := j.host.Arrive(0)
		j.arrivals = append(j.arrivals, a)
		fd, err := a.Reopen(description)
		if err != nil {
			return err
		}
		j.fds = append(j.fds, fd)
	}
	return nil
}

func (j *job) end(committed bool) {
	if committed {
		usock.CloseAll(j.old)
	} else {
		usock.CloseAll(j.fds)
	}
	for _, d := range j.departures {
		d.End(committed)
	}
	for _, a := range j.arrivals {
		a.End(committed)
	}
}

// enterTarget moves the test's goroutine to a new network namespace, which stands for the target's own.
func enterTarget(t *testing.T) {
	runtime.LockOSThread() // the thread ends with the test
	testkit.Must(t, errors.Join(unix.Unshare(unix.CLONE_NEWNET), shell("ip link set lo up")))
}

// connectTo returns both ends of a new connection to a listener.
func connectTo(t *testing.T, listener int, address string) (client, server int) {
	to, family := netip.MustParseAddrPort(address), unix.AF_INET6
	if to.Addr().Is4() {
		family = unix.AF_INET
	}
	client = newSocket(t, family, unix.SOCK_STREAM, 0)
	testkit.Must(t, unix.Connect(client, socket.SockaddrOf(to)))
	return client, acceptOne(t, listener)
}

func write(t *testing.T, fd int, text string) {
	t.Helper()
	_, err := unix.Write(fd, []byte(text))
	testkit.Must(t, err)
}

func TestDetach(t *testing.T) {
	if !testkit.OwnNetwork(t) {
		return
	}
	n := newTwoNodes(t)
	listener := bindSocket(t, newSocket(t, unix.AF_INET6, unix.SOCK_STREAM, 0), "[::]:80")
	udp := bindSocket(t, newSocket(t, unix.AF_INET, unix.SOCK_DGRAM, 0), "127.0.0.1:53")
	client4, server4 := connectTo(t, listener, "127.0.0.1:80")
	client6, server6 := connectTo(t, listener, "[::1]:80")
	closed, abandoned := connectTo(t, listener, "127.0.0.1:80")
	write(t, closed, "last")
	unix.Close(closed)
	write(t, client4, "half")
	testkit.Must(t, unix.Shutdown(client4, unix.SHUT_WR))
	data := bytes.Repeat([]byte("0123456"), 1<<20)
	queued, err := unix.SendmsgN(client6, data, nil, nil, unix.MSG_DONTWAIT)
	testkit.Must(t, err)
	connecting := newSocket(t, unix.AF_INET, unix.SOCK_STREAM|unix.SOCK_NONBLOCK, 0)
	shared := []int{sharedListener(t, 0, "[::1]:81"), sharedListener(t, 0, "[::1]:81")}

	j := n.quiet(client4, listener, server4, client6, server6, udp, abandoned, connecting, shared[0], shared[1])
	_ = unix.Connect(connecting, &unix.SockaddrInet4{Port: 80, Addr: [4]byte{127, 0, 0, 1}})
	testkit.Must(t, j.dump())
	var f File
	if proto.Unmarshal(j.descriptions[0], &f) != nil || f.Socket != nil {
		t.Error("an earlier release would forward the socket's packets")
	}
	source, err := os.Open("/proc/thread-self/net/tcp6")
	testkit.Must(t, err)
	enterTarget(t)
	testkit.Must(t, j.restore())
	j.end(true)
	client4, listener, server4, client6, server6, udp, abandoned, connecting = j.fds[0], j.fds[1], j.fds[2], j.fds[3],
		j.fds[4], j.fds[5], j.fds[6], j.fds[7]
	var table bytes.Buffer
	if _, _ = table.ReadFrom(source); n.owner.InUse() || n.host.InUse() || strings.Count(table.String(), "\n") != 1 {
		t.Errorf("something still depends on the source, which has the sockets\n%s", &table)
	}

	expectRead(t, server4, "half")
	expectRead(t, server4, "")
	write(t, server4, "reply")
	expectRead(t, client4, "reply")
	expectRead(t, abandoned, "last")
	expectRead(t, abandoned, "")
	got := make([]byte, queued)
	for at := 0; at < queued; {
		size, err := unix.Read(server6, got[at:])
		if !errors.Is(err, unix.EINTR) {
			testkit.Must(t, err)
			at += size
		}
	}
	if !bytes.Equal(got, data[:queued]) {
		t.Error("the queued data has changed")
	}
	write(t, server6, "reply")
	expectRead(t, client6, "reply")
	write(t, acceptOne(t, listener), "late")
	expectRead(t, connecting, "late")
	reach(t, "127.0.0.1:80", listener)
	reachAll(t, "[::1]:81", j.fds[8:]...)
	testkit.Must(t, unix.Sendto(udp, []byte("self"), 0, &unix.SockaddrInet4{Port: 53, Addr: [4]byte{127, 0, 0, 1}}))
	expectRead(t, udp, "self")
}

// A connection on the node's own address is forwarded, although its listener is detached.
func TestDetachKeepsOwnAddress(t *testing.T) {
	if !testkit.OwnNetwork(t) {
		return
	}
	n := newTwoNodes(t)
	listener := bindSocket(t, newSocket(t, unix.AF_INET, unix.SOCK_STREAM, 0), "0.0.0.0:80")
	client, server := connectTo(t, listener, "10.1.0.1:80")
	j := n.quiet(listener, server)
	testkit.Must(t, j.dump())
	func() {
		source, err := os.Open("/proc/thread-self/ns/net")
		testkit.Must(t, err)
		enterTarget(t)
		testkit.Must(t, errors.Join(j.restore(), unix.Setns(int(source.Fd()), unix.CLONE_NEWNET), source.Close()))
	}()
	j.end(true)
	n.openTunnel()
	write(t, client, "ping")
	expectRead(t, j.fds[1], "ping")
	n.owner.mu.Lock()
	defer n.owner.mu.Unlock()
	if len(n.owner.routes) != 1 {
		t.Errorf("the source has the routes %v", n.owner.routes)
	}
}

func TestDetachRefusals(t *testing.T) {
	if !testkit.OwnNetwork(t) {
		return
	}
	n := newTwoNodes(t)
	listener := bindSocket(t, newSocket(t, unix.AF_INET, unix.SOCK_STREAM, 0), "127.0.0.1:80")
	client, server := connectTo(t, listener, "127.0.0.1:80")
	udp := func(address string) int {
		fd := newSocket(t, unix.AF_INET, unix.SOCK_DGRAM, 0)
		return bindSocket(t, setInt(t, fd, unix.SOL_SOCKET, unix.SO_REUSEADDR, 1), address)
	}
	unread, member := udp("127.0.0.1:54"), udp("0.0.0.0:55")
	testkit.Must(t, unix.Sendto(unread, nil, 0, &unix.SockaddrInet4{Port: 54, Addr: [4]byte{127, 0, 0, 1}}))
	testkit.Must(t, unix.SetsockoptIPMreqn(member, unix.SOL_IP, unix.IP_ADD_MEMBERSHIP,
		&unix.IPMreqn{Multiaddr: [4]byte{239, 0, 0, 1}, Ifindex: 1}))
	expect := func(err error, want string) {
		t.Helper()
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("the error is %v, want %q", err, want)
		}
	}
	for fd, want := range map[int]string{server: "to 127.0.0.1:", client: "127.0.0.1:80 stays", unread: "unread",
		member: "multicast", channelOf(t, 0, false)[0]: "relay", channelOf(t, unix.SOCK_STREAM, false)[0]: "relay"} {
		j := n.quiet(fd)
		expect(j.dump(), want)
		j.end(false)
	}
	file, err := os.Create(t.TempDir() + "/file")
	testkit.Must(t, err)
	defer file.Close()
	j := n.quiet(int(file.Fd()))
	_, err = j.departures[0].TakeFile(int(file.Fd()), false)
	expect(err, "relay")
	j.end(false)

	jobs := map[string]*job{"TCP address 127.0.0.1:80 is in use": n.quiet(client, server, listener),
		"UDP address 127.0.0.1:53 is in use": n.quiet(udp("127.0.0.1:53")),
		"TCP address [::]:81 is in use":      n.quiet(sharedListener(t, 0, "[::]:81"))}
	for _, j := range jobs {
		testkit.Must(t, j.dump())
	}
	enterTarget(t)
	bindSocket(t, setInt(t, newSocket(t, unix.AF_INET, unix.SOCK_STREAM, 0), unix.SOL_SOCKET, unix.SO_REUSEADDR, 1),
		"0.0.0.0:80")
	udp("0.0.0.0:53")
	testkit.Must(t, unix.Fchown(sharedListener(t, 0, "[::]:81"), 0, -1))
	for want, j := range jobs {
		expect(j.restore(), want)
		j.end(false)
	}
	write(t, client, "still here")
	expectRead(t, server, "still here")
	if n.owner.InUse() || len(n.host.unstarted) > 0 {
		t.Error("a refused migration has left something")
	}
}

// The daemons that follow a crash on both nodes end a stored migration in the same way.
func TestDetachAfterCrash(t *testing.T) {
	if !testkit.OwnNetwork(t) {
		return
	}
	n := newTwoNodes(t)
	listener := bindSocket(t, newSocket(t, unix.AF_INET, unix.SOCK_STREAM, 0), "127.0.0.1:80")
	client, server := connectTo(t, listener, "127.0.0.1:80")
	write(t, client, "before")
	j := n.quiet(listener, client, server)
	testkit.Must(t, j.dump())
	source, target := New(n.owner.c), New(n.host.c)
	defer source.Close()
	defer target.Close()
	for i, old := range j.departures {
		j.departures[i] = &Departure{s: source, pidfd: -1}
		testkit.Must(t, j.departures[i].recoverSocket(transitFile(old.sockets[0].State, nil), old.sockets[0].fd))
	}
	enterTarget(t)
	testkit.Must(t, j.restore())
	for i, old := range j.arrivals {
		j.arrivals[i] = target.Arrive(0)
		testkit.Must(t, j.arrivals[i].recoverSocket(transitFile(old.sockets[0].State, nil), old.sockets[0].fd, -1))
	}
	j.end(true)
	if source.InUse() || target.InUse() {
		t.Error("something still depends on the source")
	}
	expectRead(t, j.fds[2], "before")
	write(t, j.fds[2], "after")
	expectRead(t, j.fds[1], "after")
	reach(t, "127.0.0.1:80", j.fds[0])
}

// A job's socket stays bound to an interface if it has no address yet, or if that is the loopback interface.
func TestDetachKeepsInterface(t *testing.T) {
	if !testkit.OwnNetwork(t) {
		return
	}
	n := newTwoNodes(t)
	testkit.Must(t, shell("ip link add own type veth peer other"))
	on := func(device string) int {
		fd := newSocket(t, unix.AF_INET, unix.SOCK_STREAM, 0)
		testkit.Must(t, unix.BindToDevice(fd, device))
		return fd
	}
	refused := n.quiet(bindSocket(t, on("own"), "0.0.0.0:81"))
	if err := refused.dump(); err == nil || !strings.Contains(err.Error(), "bound to an interface") {
		t.Errorf("a listener on another interface: %v", err)
	}
	refused.end(false)
	j, lacking := n.quiet(on("own"), bindSocket(t, on("lo"), "0.0.0.0:80")), n.quiet(on("other"))
	testkit.Must(t, errors.Join(j.dump(), lacking.dump()))
	enterTarget(t)
	testkit.Must(t, errors.Join(shell("ip link add third type veth peer own"), j.restore()))
	if err := lacking.restore(); !errors.Is(err, unix.ENODEV) {
		t.Errorf("an interface that the target lacks: %v", err)
	}
	j.end(true)
	lacking.end(false)
	for i, want := range []string{"own", "lo"} {
		if got, _ := unix.GetsockoptString(j.fds[i], unix.SOL_SOCKET, unix.SO_BINDTODEVICE); got != want {
			t.Errorf("the interface is %q, want %q", got, want)
		}
	}
	reach(t, "127.0.0.1:80", j.fds[1])
}

// TestConnectingSocketResumesAtOnce: however long the restore takes, a client does not wait for a retransmission.
func TestConnectingSocketResumesAtOnce(t *testing.T) {
	if !testkit.OwnNetwork(t) {
		return
	}
	n := newTwoNodes(t)
	listener := bindSocket(t, newSocket(t, unix.AF_INET, unix.SOCK_STREAM, 0), "0.0.0.0:80")
	client := newSocket(t, unix.AF_INET, unix.SOCK_STREAM|unix.SOCK_NONBLOCK, 0)
	j := n.quiet(client, listener) // the client starts first
	_ = unix.Connect(client, &unix.SockaddrInet4{Port: 80, Addr: [4]byte{127, 0, 0, 1}})
	testkit.Must(t, j.dump())
	before, err := unix.Getsockname(client)
	testkit.Must(t, err)
	enterTarget(t)
	other := newSocket(t, unix.AF_INET, unix.SOCK_STREAM, 0) // has the port, as a closed connection may
	testkit.Must(t, unix.Bind(other, before))
	testkit.Must(t, j.restore())
	j.end(true)
	client, listener = j.fds[0], j.fds[1]
	write(t, acceptOne(t, listener), "late")
	expectRead(t, client, "late")
	info, err := unix.GetsockoptTCPInfo(client, unix.SOL_TCP, unix.TCP_INFO)
	testkit.Must(t, err)
	if info.Total_retrans != 0 {
		t.Errorf("the client has sent its SYN %d times", info.Total_retrans+1)
	}
	if after, _ := unix.Getsockname(client); socket.AddrOf(after) != socket.AddrOf(before) {
		t.Errorf("the client has address %v, want %v", socket.AddrOf(after), socket.AddrOf(before))
	}
}
