package harness

import (
	"encoding/json"
	"fmt"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"ssi/internal/id"
	"ssi/internal/testkit"
	"ssi/monitor/health"
)

// HealthViews reads the problems of a cluster from `ssi status`, `ssi doctor --cluster`, the metrics and the web
// view of one node. It uses the console, which works during faults.
type HealthViews struct {
	node   id.Node
	tokens map[string]string // by URL path
}

// OpenHealthViews enables the web view and logs in on node n.
func (c *Cluster) OpenHealthViews(n id.Node) HealthViews {
	c.T.Helper()
	testkit.Program(c.T, "curl")
	v := HealthViews{node: n}
	c.Must(n, "ssi", "web", "on")
	code := regexp.MustCompile(`#login=(\S+)`).FindStringSubmatch(c.Must(n, "ssi", "web", "login"))[1]
	var session struct{ Token string }
	testkit.Must(c.T, json.Unmarshal([]byte(v.curl(c, "api/login", "-d", `{"code":"`+code+`"}`).Stdout), &session))
	v.tokens = map[string]string{"metrics": c.Must(n, "ssi", "web", "token"), "api/health": session.Token}
	return v
}

func healthViewNames() []string {
	return []string{"status", "doctor --cluster", "metrics", "api/health"}
}

// curl runs the host's curl in the node's network.
func (v HealthViews) curl(c *Cluster, path string, args ...string) Result {
	root, err := c.Root(c.Context(), v.node)
	testkit.Must(c.T, err)
	cmd := exec.CommandContext(c.Context(), "nsenter", "--net="+filepath.Dir(root)+"/ns/net",
		"curl", "-sfk", "--noproxy", "*", "https://127.0.0.1:1986/"+path)
	cmd.Args = append(cmd.Args, args...)
	out, _ := cmd.Output() // the status tells
	return Result{Stdout: string(out), Status: cmd.ProcessState.ExitCode()}
}

// Wait waits until each view has shown problems that match a regular expression. Each problem is a line of the form
// "LEVEL CHECK NODE". Notices are omitted. Once `ssi status` has detected a fault, a view that is asked more than
// 10 s later must show it.
func (v HealthViews) Wait(c *Cluster, want string) {
	c.T.Helper()
	start, poll := time.Now(), time.NewTicker(250*time.Millisecond)
	defer poll.Stop()
	var detected time.Time
	for _, view := range healthViewNames() {
		last := ""
		testkit.Eventually(c.T, fmt.Sprintf("%s shows %q", view, want), func() bool {
			<-poll.C
			late := !detected.IsZero() && time.Since(detected) > 10*time.Second
			got := v.read(c, view)
			if got != last {
				c.T.Logf("%.1f s: %s shows %q", time.Since(start).Seconds(), view, got)
			}
			last = got
			shown := regexp.MustCompile(want).MatchString(got)
			if late && !shown {
				c.T.Fatalf("10 s after the detection, %s shows %q, want %q", view, got, want)
			} else if shown && got != "" && detected.IsZero() {
				detected = time.Now()
			}
			return shown
		})
	}
}

func (v HealthViews) read(c *Cluster, view string) string {
	var r Result
	token, served := v.tokens[view]
	if served {
		r = v.curl(c, view, "--oauth2-bearer", token)
	} else {
		r = c.RunConsole(v.node, "", strings.Fields("ssi "+view+" --json")...)
	}
	var lines []string
	if view == "metrics" && r.Status == 0 {
		sample := regexp.MustCompile(`ssi_health_check_findings{.*level="(critical|warning)",check="(.*)",node="(.*)"`)
		for _, m := range sample.FindAllStringSubmatch(r.Stdout, -1) {
			lines = append(lines, strings.Join(m[1:], " "))
		}
		return strings.Join(lines, "\n")
	}
	var report struct{ Problems, Risks, Findings []health.Finding }
	var into any = &report
	if view == "doctor --cluster" {
		into = &report.Findings
	}
	if json.Unmarshal([]byte(r.Stdout), into) != nil {
		return fmt.Sprintf("no answer: status %d: %s", r.Status, r.Stderr)
	}
	for _, f := range slices.Concat(report.Problems, report.Risks, report.Findings) {
		if f.Level != health.Notice {
			lines = append(lines, fmt.Sprintf("%s %s %d", f.Level, f.Check, f.Node))
		}
	}
	if !served && r.Status != min(len(lines)-len(report.Risks), 1) {
		c.T.Errorf("%s exits with %d after %s", view, r.Status, r.Stdout)
	}
	return strings.Join(lines, "\n")
}
