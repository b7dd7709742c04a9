package lvs

import (
	"net/netip"
	"os"
	"os/exec"
	"strings"
	"testing"

	"ssi/internal/testkit"
)

func shell(t *testing.T, script string) string {
	t.Helper()
	out, err := exec.Command("sh", "-ec", script).CombinedOutput()
	if err != nil {
		t.Fatalf("%s: %v: %s", script, err, out)
	}
	return string(out)
}

// Replies follow the detour to the director, and return to the gateway afterwards.
func TestBypassGateway(t *testing.T) {
	testkit.Program(t, "ip")
	if !testkit.OwnNetwork(t) {
		return
	}
	shell(t, `ip link add ic0 type veth peer name ic1; ip link set ic0 up; ip link set ic1 up
ip addr add 10.0.0.2/24 dev ic0; ip addr add 10.1.0.2/24 dev ic1
ip addr add fd00::2/64 dev ic0 nodad; ip addr add fd01::2/64 dev ic1 nodad`)
	for _, c := range []struct{ first, second, client string }{{"10.0.0.", "10.1.0.", "192.0.2.9"}, {"fd00::", "fd01::", "fd09::9"}} {
		gateway, director := netip.MustParseAddr(c.first+"51"), netip.MustParseAddr(c.first+"1")
		expect := func(gateway netip.Addr, via string) {
			t.Helper()
			for range 2 {
				testkit.Must(t, bypassGateway(gateway, director))
				if route := shell(t, "ip route get "+c.client); !strings.Contains(route, "via "+via+" ") {
					t.Fatalf("want via %s: %s", via, route)
				}
			}
		}
		detour := director.String() + " via " + c.second + "1 src " + c.first + "2"
		shell(t, "ip route add default via "+gateway.String())
		expect(gateway, gateway.String())
		shell(t, "ip route add "+detour)
		expect(gateway, c.second+"1")
		expect(netip.Addr{}, gateway.String())
		expect(gateway, c.second+"1")
		shell(t, "ip route del "+detour)
		expect(gateway, gateway.String())
	}
	testkit.Must(t, ignoreRedirects(netip.MustParseAddr("fd00::51")))
	for link, want := range map[string]string{"ic0": "0\n", "ic1": "1\n"} {
		if got, err := os.ReadFile("/proc/sys/net/ipv6/conf/" + link + "/accept_redirects"); string(got) != want {
			t.Errorf("accept_redirects of %s is %q, %v", link, got, err)
		}
	}
}
