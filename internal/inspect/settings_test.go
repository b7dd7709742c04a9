package inspect

import (
	"cmp"
	"errors"
	"os"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"ssi/internal/testkit"
)

func TestSocketSettings(t *testing.T) {
	if !testkit.OwnNetwork(t) {
		return
	}
	in := load(t)
	os.WriteFile("/proc/sys/net/mptcp/enabled", []byte("1"), 0) // of this namespace, if the kernel has MPTCP
	number := func(level, name, value int) func(int) error {
		return func(fd int) error { return unix.SetsockoptInt(fd, level, name, value) }
	}
	// nonzero sets an option to a value of some size, in which one byte is not zero.
	nonzero := func(level, name, size, at int) func(int) error {
		value := make([]byte, size)
		value[at] = 1
		return func(fd int) error { return unix.SetsockoptString(fd, level, name, string(value)) }
	}
	chooser := func(fd int) error {
		return errors.Join(unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_REUSEPORT, 1),
			unix.SetsockoptSockFprog(fd, unix.SOL_SOCKET, unix.SO_ATTACH_REUSEPORT_CBPF,
				&unix.SockFprog{Len: 1, Filter: &unix.SockFilter{Code: unix.BPF_RET | unix.BPF_K}}))
	}
	const soInq, soRightsNoTrunc = 84, 85
	const policySize, policyFamily, policyDirection = 168, 40, 160 // struct xfrm_userpolicy_info
	policy := func(direction byte) func(int) error {
		value := make([]byte, policySize)
		value[policyFamily], value[policyDirection] = unix.AF_INET, direction
		return func(fd int) error { return unix.SetsockoptString(fd, unix.SOL_IP, unix.IP_XFRM_POLICY, string(value)) }
	}
	for _, c := range []struct {
		want                   string
		family, kind, protocol int
		set                    func(fd int) error
		optional               bool // it depends on the kernel's version or configuration
	}{
		{"SO_ATTACH_REUSEPORT_CBPF", unix.AF_INET, unix.SOCK_DGRAM, 0, chooser, false},
		{"SO_BUSY_POLL_BUDGET", unix.AF_UNIX, unix.SOCK_DGRAM, 0, number(unix.SOL_SOCKET, unix.SO_BUSY_POLL_BUDGET, 256), false},
		{"IPV6_MTU", unix.AF_INET6, unix.SOCK_DGRAM, 0, number(unix.SOL_IPV6, unix.IPV6_MTU, 1280), false},
		{"IPV6_PKTINFO", unix.AF_INET6, unix.SOCK_DGRAM, 0, nonzero(unix.SOL_IPV6, unix.IPV6_PKTINFO, 20, 0), false},
		{"IPV6_PKTINFO", unix.AF_INET6, unix.SOCK_DGRAM, 0, nonzero(unix.SOL_IPV6, unix.IPV6_PKTINFO, 20, 15), false},
		{"IPV6_PKTINFO", unix.AF_INET6, unix.SOCK_STREAM, 0, nonzero(unix.SOL_IPV6, unix.IPV6_PKTINFO, 20, 16), false},
		{"TCP_FASTOPEN_KEY", unix.AF_INET, unix.SOCK_STREAM, 0, nonzero(unix.SOL_TCP, unix.TCP_FASTOPEN_KEY, 16, 0), false},
		{"TCP_FASTOPEN_KEY", unix.AF_INET, unix.SOCK_STREAM, unix.IPPROTO_MPTCP, nonzero(unix.SOL_TCP, unix.TCP_FASTOPEN_KEY, 16, 0), true},
		{"IPsec", unix.AF_INET, unix.SOCK_DGRAM, 0, policy(0), true},
		{"IPsec", unix.AF_INET, unix.SOCK_DGRAM, 0, policy(1), true},
		{"SO_INQ", unix.AF_UNIX, unix.SOCK_STREAM, 0, number(unix.SOL_SOCKET, soInq, 1), true},
		{"SO_RIGHTS_NOTRUNC", unix.AF_UNIX, unix.SOCK_STREAM, 0, number(unix.SOL_SOCKET, soRightsNoTrunc, 1), true},
	} {
		fd, err := unix.Socket(c.family, c.kind|unix.SOCK_CLOEXEC, c.protocol)
		if err == nil {
			if before, err := in.SocketSettings(os.Getpid()); err != nil || len(before) > 0 {
				t.Errorf("before %s: %v, %v", c.want, before, err)
			}
			err = c.set(fd)
		}
		after, failed := in.SocketSettings(os.Getpid())
		if err != nil && c.optional {
			t.Logf("this kernel lacks %s: %v", c.want, err)
		} else if err = cmp.Or(err, failed); err != nil || len(after) != 1 || !strings.Contains(after[fd], c.want) {
			t.Errorf("after %s on descriptor %d: %v, %v", c.want, fd, after, err)
		}
		unix.Close(fd)
	}
}
