package services_test

import "ssi/test/harness"

// firewalls checks, for TestServices, that drop-all firewalls still pass cluster traffic and block everything else.
func firewalls(c *harness.Cluster) {
	c.T.Helper()
	c.Must(1, "ip", "address", "add", "10.85.0.201/32", "dev", "lo")
	const knock = `for from in 10.85.0.1 10.85.0.201; do ping -qc1 -W0.3 -I $from node2 >/dev/null && echo in || echo out; done`
	before := len(c.History(1))
	for _, firewall := range []string{
		`nft 'flush ruleset; add table inet wall; add chain inet wall in { type filter hook input priority 0; policy drop; };
add chain inet wall out { type filter hook output priority 0; policy drop; }'`,
		`nft insert rule inet wall in drop`,
		`nft flush ruleset && iptables -A INPUT -j REJECT`,
		`iptables-save | iptables-restore && iptables -I INPUT -j DROP`,
	} {
		c.Must(2, "sh", "-c", firewall)
		c.WaitMatch(1, knock, "^in\nout\n$")
	}
	c.Expect(nil, "onnode 2 iptables -S INPUT", `^-P INPUT ACCEPT\n.*nodes of the cluster.*\n.*DROP\n.*REJECT.*\n$`)
	c.Must(2, "nft", "flush", "ruleset")
	c.WaitMatch(1, knock, "^in\nin\n$")
	c.Expect(nil, "onnode 2 nft list ruleset; ip address del 10.85.0.201/32 dev lo", "^$")
	if now := c.History(1); len(now) != before {
		c.T.Errorf("a node was cut off: %v", now[before:])
	}
}
