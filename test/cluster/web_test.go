package cluster_test

import (
	"context"
	"encoding/json"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"ssi/internal/api"
	"ssi/internal/id"
	"ssi/internal/testkit"
	"ssi/test/harness"
)

// startWeb starts a lab with sample data for the web view, and enables the view.
func startWeb(t *testing.T) *harness.Cluster {
	t.Helper()
	c := harness.StartCFS(t, 3, harness.WithProfile("wan"))
	c.ExpectStatus(nil, "ssi web login", 1, "^$", "enable it with `ssi web on`\n$")
	c.Expect(nil, "ssi web on", `serves the web view at https://10.85.0.1:1986/`)
	c.SetCVIP(2, `address = ["10.85.0.200"]`)
	c.StartJob(2, "server", `ssi port add 8080; python3 -c 'import socket; socket.create_server(("", 8080)).accept()'`)
	c.Script(1, "mknod /dev/a b "+harness.LoopDevice(t, harness.EmptyDisk(t).Path)+`; mount -m /dev/a '/srv/<img src=x onerror=alert(3)>'`)
	return c
}

// TestWebView has Debian's Chromium, which trusts the authority of the cluster, use the page from the network of node 1.
// SSI_TEST_SHOTS names a directory for screenshots; with SSI_BENCH it measures the load of the page instead.
func TestWebView(t *testing.T) {
	testkit.Rotate(t)
	if os.Getenv("SSI_BENCH") != "" {
		browse(startWeb(t), "measure")
	} else {
		browse(startWeb(t), "test")
	}
}

// browse runs a function of web/testdata/browser.js.
func browse(c *harness.Cluster, function string) {
	t := c.T
	for _, program := range []string{"chromium", "node", "certutil"} {
		testkit.Program(t, program)
	}
	if _, err := os.Stat("../web/node_modules"); err != nil {
		t.Skip("skipped: `make deps` installs what drives the browser")
	}
	home := t.TempDir()
	testkit.WriteFile(t, home+"/ca.pem", c.Script(2, "ssi web ca"), 0o644)
	harness.HostScript(t, home, "mkdir -p .pki/nssdb; certutil -d .pki/nssdb -N --empty-password; certutil -d .pki/nssdb -A -t C -n ssi -i ca.pem")
	root, err := c.Root(c.Context(), 1)
	testkit.Must(t, err)
	ctx, cancel := context.WithTimeout(t.Context(), 4*testkit.Patience)
	defer cancel()
	browser := exec.CommandContext(ctx, "nsenter", "--net="+filepath.Dir(root)+"/ns/net", "node", "../web/testdata/browser.js",
		harness.Binary(), c.Name, function, os.Getenv("SSI_TEST_SHOTS"))
	browser.Env = []string{"HOME=" + home, "PATH=" + os.Getenv("PATH"), "GORACE=" + os.Getenv("GORACE")}
	out, err := browser.CombinedOutput()
	t.Logf("%s", out)
	testkit.Must(t, err)
}

// TestMonitoring: metrics, the doctor, the support bundle and logs in JSON.
func TestMonitoring(t *testing.T) {
	testkit.Rotate(t)
	t.Parallel()
	c := startWeb(t)
	c.Script(1, "cd /run; ssi web ca >ca.pem; ssi web token >token")
	c.Subtest("metrics", metrics)
	c.Subtest("settings", webSettings)
	c.Subtest("doctor", doctor)
	c.Subtest("support", support)
}

const scrape = `curl -sf --noproxy '*' --compressed --cacert /run/ca.pem --oauth2-bearer "$(cat /run/token)" `

// metrics has a real Prometheus scrape two nodes and evaluate the dashboard's queries.
func metrics(c *harness.Cluster) {
	c.NeedProgram("prometheus")
	c.WaitOutput(1, scrape+"https://10.85.0.3:1986/metrics", `ssi_cfs_server_locks{cluster="`+c.Name+`",node="1",dir="/srv/<img`)
	c.Expect(nil, scrape+"https://10.85.0.1:1986/metrics | promtool check metrics", "^$")
	rules, err := os.ReadFile("../docs/alerts.yml")
	testkit.Must(c.T, err)
	c.RunLogin(1, string(rules), "tee", "/run/alerts.yml")
	c.StartJob(1, "prometheus", `cd /run; cat >prometheus.yml <<E
rule_files: [alerts.yml]
global: {evaluation_interval: 3s}
scrape_configs:
  - {job_name: ssi, scheme: https, scrape_interval: 3s, tls_config: {ca_file: ca.pem}, authorization: {credentials_file: token},
     static_configs: [targets: ["10.85.0.1:1986", "10.85.0.3:1986"]]}
E
prometheus --config.file prometheus.yml --storage.tsdb.path tsdb --web.listen-address 127.0.0.1:9090 & echo $! >prometheus.pid`)
	defer c.Script(1, "kill $(cat /run/prometheus.pid)")
	var dashboard struct {
		Panels []struct {
			Title   string
			Targets []struct{ Expr string }
		}
	}
	b, err := os.ReadFile("../docs/grafana.json")
	testkit.Must(c.T, err)
	testkit.Must(c.T, json.Unmarshal(b, &dashboard))
	query := func(expr string) string {
		return "curl -s --noproxy '*' 127.0.0.1:9090/api/v1/query --data-urlencode 'query=" +
			strings.NewReplacer("$cluster", c.Name, "$__rate_interval", "1m").Replace(expr) + "'"
	}
	c.WaitMatch(1, query("count(ssi_node_up)"), `"6"]`)
	c.WaitMatch(1, query(dashboard.Panels[0].Targets[0].Expr), `"3"]`)
	for _, p := range dashboard.Panels {
		for _, target := range p.Targets {
			want := `"value":`
			// none in this lab: see monitor's TestMetrics
			if regexp.MustCompile("service|mirror").MatchString(p.Title) {
				want = `"success"`
			}
			c.WaitMatch(1, query(target.Expr), want)
		}
	}
	c.Script(1, "clusternode_setstate 3 SHUTDOWN")
	c.WaitMatch(1, query(`ALERTS{alertname="SSIWarning",check="node",node="3"}`), `"value":`)
	c.Script(1, "clusternode_setstate 3 UP")
	c.WaitMatch(1, query("absent(ALERTS)"), `"value":`)
	c.ExpectStatus(nil, "ssi web token --new >/dev/null; "+scrape+"https://10.85.0.1:1986/metrics", 22, "^$", "^$")
}

// configure prepends and appends lines to a node's ssi.toml, and restarts its daemon.
func configure(c *harness.Cluster, n id.Node, before, behind string) {
	c.T.Helper()
	c.Must(n, "sh", "-ec", `cd /etc/ssi; { echo "$0"; cat ssi.toml; echo "$1"; } >new; mv new ssi.toml`, before, behind)
	c.KillDaemon(n, "node")
	c.WaitStatus(n, "its lease", func(s *api.ClusterStatus) bool { return s.Serving })
}

func webSettings(c *harness.Cluster) {
	for _, verb := range []string{"on", "off", "token", "logout"} {
		c.ExpectStatus(nil, "setpriv --reuid 1 ssi web "+verb, 1, "^$", "only root may")
	}
	c.ExpectStatus(nil, "ssi web on --listen 80000", 1, "^$", `listen: "80000": the port must be`)
	c.ExpectStatus(nil, "ssi web on --name 'a b'", 1, "^$", `"a b" is not a host name`)
	c.ExpectStatus(nil, "ssi web on --listen :1985", 1, "^$", "address already in use")
	c.WaitMatch(1, "ssi status", "the web view: listen tcp :1985")
	c.Expect(nil, "ssi web off", "does not serve")
	configure(c, 3, "log_format = 'json'\nrack = 'r1'", "[web]\nlisten = ':443'\ncert = '/etc/ssi/web.crt'\nkey = '/etc/ssi/web.key'")
	c.WaitMatch(1, "ssi status", "/etc/ssi/web.crt: no such file")
	c.Script(3, `cd /etc/ssi; openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 3 -subj /CN=localhost -keyout web.key -out web.crt`)
	c.WaitMatch(3, "curl -sS --noproxy '*' --cacert /etc/ssi/web.crt https://localhost/", "<title>ssi")

	c.KillDaemon(3, "mount")
	c.WaitLog(3, `"level":"WARN","msg":"daemon exited","op":"mount"`)
	c.WaitLog(3, `"msg":"serving","role":"node"`)
}

func doctor(c *harness.Cluster) {
	configure(c, 2, "rack = 'r1'\n# the password is comment-secret", "[netboot]\ncmdline = 'quiet iscsi_password=cmdline-secret'")
	c.Must(2, "sh", "-c", "cd /var/lib/ssi; fallocate -l $(df -m --output=avail,size . | awk 'END {print int($1 - $2 * 0.08)}')M full")
	c.WaitMatch(1, "ssi doctor --cluster; echo status $?", `(?s)^critical +\S+3: its web certificate is valid until .*renew.*`+
		`warning +\S+2: /\S* is 9\d% full.*warning +rack r1 has 2 of 3 voters \(2-3\).*status 1`)
	c.Must(2, "rm", "/var/lib/ssi/full")
}

func support(c *harness.Cluster) {
	secrets := []string{"comment-secret", "cmdline-secret", "argument-secret", "registry-secret", "environment-secret", "PRIVATE KEY",
		c.Script(1, "ssi web token"), c.JoinToken(api.TokenParams{})}
	c.StartJob(2, "job", "clreg put /app/db registry-secret; A=environment-secret sh -c 'echo runs; sleep 1000; :' argument-secret")
	c.WaitOutput(2, "cat /run/job", "runs")
	c.WaitProcesses(2, "sleep 1000", 1)
	c.Expect(nil, "cd /run; ssi support b.tgz; stat -c %a b.tgz", "^b.tgz\n600\n$")
	c.ExpectStatus(nil, "ssi support /run/b.tgz", 1, "^$", "exists: name a new file")
	c.ExpectStatus(nil, "ssi support /none/b.tgz", 1, "^$", "no such file")
	c.ExpectStatus(nil, "setpriv --reuid 1 ssi support -", 1, "^$", "only root may")
	all := c.Script(1, "tar tzf /run/b.tgz; tar xzOf /run/b.tgz")
	for _, secret := range secrets {
		if strings.Contains(all, secret) {
			c.T.Errorf("the bundle has %q", secret)
		}
	}
	for _, text := range []string{"/node3/goroutines", "/cluster/history.json", "(sleep) S", `quiet iscsi_password=REDACTED"`, "rack r1 has"} {
		if !strings.Contains(all, text) {
			c.T.Errorf("the bundle lacks %q", text)
		}
	}
	c.ExpectStatus(nil, "SSI_SOCKET=/none ssi support - | tar tz", 0, "/local/ssi.toml", "no data collected from cluster: no ssi daemon")
}
