package cluster_test

import (
	"encoding/json"
	"fmt"
	"testing"

	"ssi/internal/api"
	"ssi/internal/id"
	"ssi/internal/testkit"
	"ssi/test/harness"
)

// setConfig puts lines in front of the ssi.toml that the lab wrote.
func setConfig(c *harness.Cluster, n id.Node, lines string) {
	c.T.Helper()
	c.Script(n, `cd /etc/ssi; test -e lab || cp ssi.toml lab; echo "`+lines+`" | cat - lab >ssi.toml`)
}

func TestReload(t *testing.T) {
	t.Parallel()
	c := harness.StartCFS(t, 3, harness.WithProfile("lan"))
	daemon := func(n id.Node) string { return c.Must(n, "pgrep", "-P", "1", "-xf", "ssi node") }
	reload := func(args ...string) string {
		t.Helper()
		r := c.RunLogin(1, "", append([]string{"ssi"}, append(args, "--json")...)...)
		var nodes []struct {
			Applied bool
			Changes []api.ConfigChange
		}
		if err := json.Unmarshal([]byte(r.Stdout), &nodes); err != nil || r.Status != 0 {
			t.Fatalf("%+v, %v", r, err)
		}
		return fmt.Sprint(nodes)
	}
	first, third := daemon(1), daemon(3)
	c.StartJob(1, "job", `onnode 2 sh -c 'exec sleep 4242'`)
	c.WaitProcesses(2, "sleep 4242", 1)

	setConfig(c, 1, "cvip.address = ['10.85.0.50/24']")
	for text, want := range map[string]string{
		"\nrakc = 'a'":                          `2:1: there is no setting "rakc"`,
		"web.cert = '/none'\nweb.key = '/none'": "1:5: web.cert: open /none",
		"web.listen = '1985'":                   "1:5: web.listen: ",
		"listen = '10.85.0.99'":                 "1:1: listen: ",
	} {
		setConfig(c, 3, text)
		c.MustFail(2, 1, []string{"node3 (3): /etc/ssi/ssi.toml:" + want, "no node was changed"}, "ssi", "reload")
	}
	c.ExpectStatus(harness.Nobody(), "ssi reload", 1, "", "only root")

	setConfig(c, 2, "web.listen = '8443'\nstate_dir = '/var/lib/other'")
	setConfig(c, 3, "capable = false")
	const state, last = `{state_dir "/var/lib/ssi" "/var/lib/other" reboot}`, "{false [{capable true false reboot}]}]"
	const want = `[{%v [{cvip.address [] ["10.85.0.50"] reload}]} {%[1]v [{web.listen "" ":8443" reload} ` + state + "]} " + last
	c.ExpectEqual("check", reload("config", "check"), fmt.Sprintf(want, false))
	c.ExpectEqual("the daemon of node 1", daemon(1), first)
	c.ExpectEqual("reload", reload("reload"), fmt.Sprintf(want, true))
	c.ExpectEqual("second reload", reload("reload"), "[{false []} {false ["+state+"]} "+last)
	c.ExpectEqual("the daemon of node 3", daemon(3), third)
	c.WaitOutput(2, "ss -ltn", ":8443")
	c.WaitOutput(3, "cluster -v", "10.85.0.50")
	c.Script(1, "pkill -xf 'sleep 4242'") // it has survived
}

func TestBadConfigKeepsNodeUp(t *testing.T) {
	t.Parallel()
	c := harness.Start(t, 1, harness.WithProfile("lan"))
	c.StartJob(1, "job", "sleep 4242")
	c.WaitProcesses(1, "sleep 4242", 1)
	setConfig(c, 1, "web.listen = '8443'\nstate_dir = '/var/lib/untried'")
	c.Must(1, "ssi", "reload")
	c.Script(1, "! grep untried /etc/ssi/.ssi.toml.good")
	works := func(problem string) {
		t.Helper()
		c.WaitConsoleOutput(1, "ssi status", problem)
		c.WaitServing(harness.FirstNodes(1))
		c.WaitOutput(1, "onnode 1 ss -ltn", ":8443")
	}

	setConfig(c, 1, "max_voters = 2")
	for _, role := range []string{"spawn", "rexecd", "iod", "node"} {
		c.KillDaemon(1, role)
	}
	works("ssi.toml:1:1: max_voters")
	c.Script(1, "ipcmk -Q && pkill -xf 'sleep 4242'")

	testkit.Must(t, c.Crash(c.Context(), 1))
	testkit.Must(t, c.StartNode(c.Context(), 1))
	works("ssi.toml:1:1: max_voters")

	setConfig(c, 1, "listen = '10.85.0.99'") // valid, but not an address of this node
	c.Must(1, "pkill", "-P", "1", "-xf", "ssi node")
	works("cannot assign requested address")

	setConfig(c, 1, "web.listen = '8443'")
	c.WaitConsoleOutput(1, "ssi status | grep -q ssi.toml || echo clear", "clear")
}
