package socket

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"sync"
	"testing"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
	"ssi/internal/testkit"
)

// ownNetwork is like testkit.OwnNetwork, and starts the loopback interface.
func ownNetwork(t *testing.T) bool {
	if !testkit.OwnNetwork(t) {
		return false
	}
	testkit.Must(t, exec.Command("ip", "link", "set", loopback, "up").Run())
	return true
}

func admin() sys.Identity { return sys.Identity{Caps: 1<<unix.CAP_NET_ADMIN | 1<<unix.CAP_NET_RAW} }

func nobody() sys.Identity { return sys.Identity{UID: 65534, EUID: 65534, GID: 65534, EGID: 65534} }

// open returns a socket with options, each given as level, name and value.
func open(t *testing.T, family, kind, protocol int, options ...[3]int) int {
	t.Helper()
	fd, err := unix.Socket(family, kind|unix.SOCK_CLOEXEC, protocol)
	testkit.Must(t, errors.Join(err, unix.SetsockoptTimeval(fd, unix.SOL_SOCKET, unix.SO_RCVTIMEO, &unix.Timeval{Sec: 20})))
	for _, o := range options {
		testkit.Must(t, unix.SetsockoptInt(fd, o[0], o[1], o[2]))
	}
	return fd
}

func bound(t *testing.T, fd int, name unix.Sockaddr) int {
	t.Helper()
	testkit.Must(t, unix.Bind(fd, name))
	return fd
}

// describe describes the first socket of a job.
func describe(job ...int) (*LowLevel, error) {
	var w Web
	for _, fd := range job {
		inode, _ := sys.Inode(fd)
		w.Add(os.Getpid(), fd, inode, func() (int, error) { return unix.Dup(fd) })
	}
	return w.DescribeLowLevel(job[0])
}

// remake replaces the first socket of a job, and checks that the new one has the same description.
func remake(t *testing.T, who sys.Identity, job ...int) int {
	t.Helper()
	old, err := describe(job...)
	testkit.Must(t, errors.Join(err, unix.Close(job[0])))
	job[0], err = old.Make(who)
	testkit.Must(t, err)
	if again, err := describe(job...); err != nil || fmt.Sprint(again) != fmt.Sprint(old) {
		t.Fatalf("the socket was\n%v, and is\n%v: %v", old, again, err)
	}
	return job[0]
}

func expectError(t *testing.T, err error, want string) {
	t.Helper()
	if err == nil || !strings.Contains(err.Error(), want) {
		t.Errorf("the error is %v, want %q", err, want)
	}
}

func exchange(t *testing.T, from int, to unix.Sockaddr, receiver int, message string) string {
	t.Helper()
	testkit.Must(t, unix.Sendto(from, []byte(message), 0, to))
	room := make([]byte, 200)
	n, err := unix.Read(receiver, room)
	for errors.Is(err, unix.EINTR) {
		n, err = unix.Read(receiver, room)
	}
	testkit.Must(t, err)
	return string(room[:n])
}

func localhost() *unix.SockaddrInet4 { return &unix.SockaddrInet4{Addr: [4]byte{127, 0, 0, 1}} }

// Every numeric option that the kernel lets a program change is carried or refused. The test finds them by trial.
func TestEveryLowLevelOption(t *testing.T) {
	if !ownNetwork(t) {
		return
	}
	var closing sync.WaitGroup
	defer closing.Wait()
	read := func(fd, level, name int) string {
		value := make([]byte, valueSize)
		size, err := sys.Getsockopt(fd, level, name, value)
		return fmt.Sprint(value[:min(size, valueSize)], err)
	}
	for _, k := range [][]int{{unix.AF_INET, unix.IPPROTO_ICMP, unix.SOL_IP, unix.SOL_RAW},
		{unix.AF_INET6, unix.IPPROTO_ICMPV6, unix.SOL_ICMPV6}, {unix.AF_INET6, 253, unix.SOL_IPV6},
		{unix.AF_NETLINK, unix.NETLINK_USERSOCK, unix.SOL_NETLINK, unix.SOL_SOCKET},
		{unix.AF_PACKET, 0, unix.SOL_PACKET}} {
		for _, level := range k[2:] {
			for name := range 80 {
				if level == unix.SOL_IP && name >= 64 || level == unix.SOL_IPV6 && name/2 == 32 ||
					level == unix.SOL_SOCKET && (name == unix.SO_BINDTOIFINDEX || name == unix.SO_COOKIE) {
					continue // these belong to netfilter, or have no effect
				}
				fd := open(t, k[0], unix.SOCK_RAW, k[1])
				before := read(fd, level, name)
				for _, value := range []int{0, 2, 1, 12} {
					if unix.SetsockoptInt(fd, level, name, value) != nil || read(fd, level, name) == before {
						continue
					} else if _, err := describe(fd); err == nil {
						want := read(fd, level, name)
						if fd = remake(t, admin(), fd); read(fd, level, name) != want {
							t.Errorf("family %d, option %d of level %d is not %s", k[0], name, level, want)
						}
					}
					break
				}
				closing.Go(func() { unix.Close(fd) }) // which waits for RCU
			}
		}
	}
}

func TestRawSocket(t *testing.T) {
	if !ownNetwork(t) {
		return
	}
	const protocol = unix.IPPROTO_L2TP
	own := &unix.SockaddrInet4{Addr: [4]byte{127, 0, 0, 9}}
	fd := remake(t, admin(), bound(t, open(t, unix.AF_INET, unix.SOCK_RAW, protocol), own))
	other := open(t, unix.AF_INET, unix.SOCK_RAW, protocol)
	testkit.Must(t, unix.Sendto(other, []byte("wrong"), 0, localhost()))
	if got := exchange(t, other, own, fd, "right"); !strings.HasSuffix(got, "right") {
		t.Errorf("received %q", got)
	}
	l, err := describe(other) // it has overheard both
	testkit.Must(t, err)
	_, err = l.Make(nobody())
	expectError(t, err, "may not open")

	testkit.Must(t, unix.Sendto(other, nil, 0, own))
	testkit.Eventually(t, "it has arrived", func() bool { return sys.Events(fd, unix.POLLIN) != 0 })
	testkit.Must(t, unix.Connect(other, localhost()))
	for want, fd := range map[string]int{"unread": fd, "without a port": other,
		"address of this node": bound(t, open(t, unix.AF_INET, unix.SOCK_RAW, protocol,
			[3]int{unix.SOL_IP, unix.IP_FREEBIND, 1}), &unix.SockaddrInet4{Addr: [4]byte{10, 1, 0, 1}})} {
		_, err := describe(fd)
		expectError(t, err, want)
	}
}

func TestPingSocket(t *testing.T) {
	if !ownNetwork(t) {
		return
	}
	const setting, request = "/proc/sys/net/ipv4/ping_group_range", "\x08\x00\x00\x00\x00\x00\x00\x01"
	testkit.Must(t, os.WriteFile(setting, []byte("0 65534"), 0))
	fd := open(t, unix.AF_INET, unix.SOCK_DGRAM, unix.IPPROTO_ICMP)
	reply := exchange(t, fd, localhost(), fd, request)
	fd = remake(t, nobody(), fd)
	l, err := describe(fd)
	testkit.Must(t, err)
	_, err = l.Make(nobody())
	expectError(t, err, "in use")
	testkit.Must(t, os.WriteFile(setting, []byte("1 0"), 0))
	_, err = l.Make(nobody())
	expectError(t, err, "may not open")
	if got := exchange(t, fd, localhost(), fd, request); got != reply {
		t.Errorf("the reply is %q, want %q", got, reply)
	}
}

func TestNetlinkSocket(t *testing.T) {
	if !ownNetwork(t) {
		return
	}
	named := func(protocol int, port, groups uint32) int {
		return bound(t, open(t, unix.AF_NETLINK, unix.SOCK_RAW, protocol), &unix.SockaddrNetlink{Pid: port, Groups: groups})
	}
	server, member, client := named(unix.NETLINK_USERSOCK, 70, 0), named(unix.NETLINK_USERSOCK, 0, 4),
		named(unix.NETLINK_USERSOCK, 71, 0)
	testkit.Must(t, unix.Connect(client, &unix.SockaddrNetlink{Pid: 70, Groups: 4}))
	_, err := describe(client)
	expectError(t, err, "outside the job")
	server, member = remake(t, nobody(), server), remake(t, admin(), member)
	if got := exchange(t, remake(t, nobody(), client, server), nil, member, "hello"); got != "hello" {
		t.Errorf("received %q", got)
	}
	for want, fd := range map[string]int{"unread": server, "protocol 16": named(unix.NETLINK_GENERIC, 0, 0),
		"events of this node": named(unix.NETLINK_ROUTE, 0, unix.RTMGRP_LINK)} {
		_, err := describe(fd)
		expectError(t, err, want)
	}

	// The socket must not have the rights of the daemon that has made it.
	fd := remake(t, nobody(), named(unix.NETLINK_ROUTE, 72, 0))
	request := encodeFixed(struct {
		unix.NlMsghdr
		unix.IfInfomsg
	}{unix.NlMsghdr{Len: 32, Type: unix.RTM_SETLINK, Flags: unix.NLM_F_REQUEST | unix.NLM_F_ACK}, unix.IfInfomsg{Index: 1}})
	if code := numberOf([]byte(exchange(t, fd, nil, fd, string(request)))[unix.SizeofNlMsghdr:]); code != -int(unix.EPERM) {
		t.Errorf("a privileged request has the result %d", code)
	}
}

func TestPacketSocket(t *testing.T) {
	if !ownNetwork(t) {
		return
	}
	const protocol, all = 0x8888, unix.ETH_P_ALL << 8
	name := &unix.SockaddrLinklayer{Protocol: protocol, Ifindex: loopbackIndex, Halen: 6}
	grouped := func() int {
		fd := bound(t, open(t, unix.AF_PACKET, unix.SOCK_DGRAM, 0), name)
		testkit.Must(t, unix.SetsockoptInt(fd, unix.SOL_PACKET, unix.PACKET_FANOUT, 5))
		return fd
	}
	fd := grouped()
	testkit.Must(t, unix.SetsockoptPacketMreq(fd, unix.SOL_PACKET, unix.PACKET_ADD_MEMBERSHIP,
		&unix.PacketMreq{Ifindex: loopbackIndex, Type: unix.PACKET_MR_PROMISC}))
	if fd = remake(t, admin(), fd); exchange(t, fd, name, fd, "hello") != "hello" {
		t.Error("the packet has changed")
	}
	l, err := describe(fd)
	testkit.Must(t, err)
	_, err = l.Make(admin())
	expectError(t, err, "group 5 is in use")
	_, err = l.Make(nobody())
	expectError(t, err, "may not open")
	remake(t, admin(), open(t, unix.AF_PACKET, unix.SOCK_PACKET, protocol))

	ring := bound(t, open(t, unix.AF_PACKET, unix.SOCK_RAW, 0), name)
	size := uint32(os.Getpagesize())
	testkit.Must(t, unix.SetsockoptTpacketReq(ring, unix.SOL_PACKET, unix.PACKET_RX_RING,
		&unix.TpacketReq{Block_size: size, Block_nr: 1, Frame_size: size, Frame_nr: 1}))
	ring = remake(t, admin(), ring)
	exchange(t, fd, name, fd, "hello")
	testkit.Eventually(t, "it has arrived", func() bool { return sys.Events(ring, unix.POLLIN) != 0 })
	for want, fd := range map[string]int{"used its ring": ring, "PACKET_FANOUT": grouped(),
		"all traffic": open(t, unix.AF_PACKET, unix.SOCK_RAW, all)} {
		_, err := describe(fd)
		expectError(t, err, want)
	}
}
