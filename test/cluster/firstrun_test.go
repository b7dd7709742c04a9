package cluster_test

import (
	"encoding/json"
	"io"
	"net"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"testing"

	"ssi/internal/testkit"
	"ssi/internal/vmtest"
	"ssi/test/harness"
)

// TestMakeLab runs the recipe of `make lab` on a terminal, and then the commands of its banner as they are printed.
func TestMakeLab(t *testing.T) {
	t.Parallel()
	makefile, err := os.ReadFile("../Makefile")
	testkit.Must(t, err)
	recipe := regexp.MustCompile(`\nlab:.*\n\t\./ssi (.*)`).FindStringSubmatch(string(makefile))[1]
	cmd := exec.CommandContext(t.Context(), harness.Binary(), append(strings.Fields(recipe), "--name", harness.LabName(t))...)
	cmd.Env = append(os.Environ(), "HOME=/nonexistent", "TERM=dumb", "PROMPT_COMMAND=PS1='READY> '")
	shell := (&harness.Cluster{T: t}).StartTerminal(cmd)
	offered := regexp.MustCompile(`(?m)^  (.*?) +# `).FindAllStringSubmatch(shell.Expect(`(?s)(.*)READY> $`), -1)
	if len(offered) != 8 {
		t.Fatalf("the banner offers %q, want five commands for the lab and three for the host", offered)
	}
	for i, want := range []string{`(?s)(UP .*voter.*){3}`, `(node\d: node\d\n){3}`, `^hello\n$`, `(?s)^node1\n.*node2\n$`, `Nothing is wrong`} {
		got := shell.Command(offered[i][1])
		if status := shell.Command("echo $?"); status != "0\n" || !regexp.MustCompile(want).MatchString(got) {
			t.Errorf("%s: status %s%s\nwant %s", offered[i][1], status, got, want)
		}
	}
	addr := checkLoginLink(t, harness.HostScript(t, "/", offered[5][1]))
	if again := checkLoginLink(t, harness.HostScript(t, "/", offered[5][1])); again != addr {
		t.Errorf("the second link leads to %s, the first to %s", again, addr)
	}
	harness.HostScript(t, "/", offered[6][1]+"\n"+offered[7][1])
	restart := strings.Replace(offered[6][1], " crash ", " start ", 1)
	checkLoginLink(t, harness.HostScript(t, "/", restart+"\n"+offered[5][1]+" 3")) // while the node boots
	shell.Type("exit\n")
	testkit.Must(t, cmd.Wait())
	listener, err := net.Listen("tcp", addr)
	if err != nil {
		t.Fatalf("the lab has not released its port: %v", err)
	}
	testkit.Must(t, listener.Close())
}

// checkLoginLink uses a link as the page does, and returns its address.
func checkLoginLink(t *testing.T, link string) string {
	t.Helper()
	u, err := url.Parse(link)
	if err != nil || u.Hostname() != "127.0.0.1" {
		t.Fatalf("the link is %q: %v", link, err)
	}
	var session struct{ Token string }
	request := func(method, path, body string, status int, want string) []byte {
		t.Helper()
		origin := u.Scheme + "://" + u.Host
		req, err := http.NewRequestWithContext(t.Context(), method, origin+path, strings.NewReader(body))
		testkit.Must(t, err)
		req.Header, req.Close = http.Header{"Origin": {origin}, "Authorization": {"Bearer " + session.Token}}, true
		reply, err := http.DefaultClient.Do(req)
		testkit.Must(t, err)
		defer reply.Body.Close()
		text, err := io.ReadAll(reply.Body)
		if err != nil || reply.StatusCode != status || !strings.Contains(string(text), want) {
			t.Fatalf("%s %s: %s, %v: %s", method, path, reply.Status, err, text)
		}
		return text
	}
	request("GET", "/", "", http.StatusOK, "<script")
	request("GET", "/api/state", "", http.StatusUnauthorized, "")
	code := `{"code":"` + strings.TrimPrefix(u.Fragment, "login=") + `"}`
	testkit.Must(t, json.Unmarshal(request("POST", "/api/login", code, http.StatusOK, ""), &session))
	request("GET", "/api/state", "", http.StatusOK, "node3")
	return u.Host
}

// TestLabVoters: when a new lab is ready, every node knows all the voters.
func TestLabVoters(t *testing.T) {
	t.Parallel()
	got := harness.HostScript(t, "/", "$ssi lab run -n 5 --profile lan --timeout 60s --name "+harness.LabName(t)+" onall cluster")
	if strings.Count(got, " voter ") != 5*5 {
		t.Errorf("want five voters on each node:\n%s", got)
	}
}

// TestLabServices: systemd answers as soon as `lab up` returns, and its services cannot write the host's settings. The
// long form builds the root with `lab debian`.
func TestLabServices(t *testing.T) {
	t.Parallel()
	dir, name := t.TempDir(), harness.LabName(t)
	if testing.Short() {
		harness.HostScript(t, dir, "mkdir root; tar -C root -xf "+vmtest.DebianRoot(t, vmtest.Services))
	} else {
		harness.HostScript(t, dir, "$ssi lab debian root hello; test -x root/usr/bin/hello")
	}
	if got := ssiLab(t, "", "debian", dir); got.Status != 1 || !strings.Contains(got.Stderr, "not empty") {
		t.Errorf("lab debian in a used directory: %+v", got)
	}
	testkit.WriteFile(t, dir+"/root/etc/binfmt.d/empty.conf", "", 0o644)
	t.Cleanup(func() { ssiLab(t, "", "down", "--name", name) })
	harness.HostScript(t, dir, "$ssi lab up -n 2 --root root --cfs --services --profile lan --timeout 90s --name "+name)
	got := ssiLab(t, "", "exec", "--name", name, "2", "sh", "-c", `systemctl is-active basic.target
systemctl show -P ConditionResult systemd-binfmt
for view in env 'ssi services'; do
	$view find /proc/sys/vm /proc/sys/kernel/core_pattern /proc/irq /sys/fs/fuse /proc/sys/kernel/shmmax -type f -writable
done
ssi reboot --kernel /nonexistent 2>&1 | grep -o container`)
	if want := "active\nno\n/proc/sys/kernel/shmmax\n/proc/sys/kernel/shmmax\ncontainer\n"; got.Stdout != want {
		t.Errorf("got %+v, want %q", got, want)
	}
}
