package services_test

import (
	"fmt"
	"os/exec"
	"slices"
	"strings"
	"testing"

	"ssi/internal/id"
	"ssi/internal/testkit"
	"ssi/test/harness"
)

// dualStackServer answers each byte on port 7000 with its first argument, over both IP versions.
const dualStackServer = `import socket, socketserver, sys
class Handler(socketserver.BaseRequestHandler):
    def handle(self):
        while self.request.recv(1):
            self.request.sendall(sys.argv[1].encode())
class Server(socketserver.ThreadingTCPServer):
    address_family = socket.AF_INET6
Server(("::", 7000), Handler).serve_forever()`

// TestVirtualIPv6: a cluster with an IPv4 interconnect serves virtual addresses of both versions, and both move to the
// next director.
func TestVirtualIPv6(t *testing.T) {
	t.Parallel()
	c, four, _ := startVirtual(t)
	six := &outsider{Netns: four.Netns, t: t, vip: "fd85::250"}
	testkit.Must(t, six.Do(exec.Command("ip", "address", "add", "fd85::200/64", "dev", "eth0", "nodad").Run))
	heard, nodes := four.listen(labVIP, 0), harness.FirstNodes(3)
	for _, n := range nodes {
		c.Must(n, "sh", "-ec", fmt.Sprintf("echo 0 >/proc/sys/net/ipv6/conf/eth0/disable_ipv6; ip address add fd85::%d/64 dev eth0 nodad", n))
		c.StartJob(n, "server", fmt.Sprintf("python3 -c '%s' %d", dualStackServer, n))
	}
	c.SetCVIP(3, `address = ["`+labVIP+`", "`+six.vip+`"]`)
	c.Must(1, "ssi", "port", "add", "7000")
	six.reach("tcp", 7000, letters(nodes...)...)
	four.reach("tcp", 7000, letters(nodes...)...)
	if list := c.Must(1, "ssi", "port", "ls", "--json"); strings.Count(list, `"active"`) != len(nodes) {
		t.Errorf("each node must be listed once:\n%s", list)
	}

	director, _ := heard.after(t, 0)
	testkit.Must(t, c.Crash(c.Context(), director))
	six.reach("tcp", 7000, letters(slices.DeleteFunc(nodes, func(n id.Node) bool { return n == director })...)...)
}
