package ipc_test

import (
	"fmt"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"ssi/internal/api"
	"ssi/internal/id"
	"ssi/internal/testkit"
	"ssi/lab"
	"ssi/test/harness"
)

// TestSharedSockets: sockets with node-local names are reachable from all nodes.
func TestSharedSockets(t *testing.T) {
	testkit.Rotate(t)
	t.Parallel()
	c := harness.Start(t, 3, harness.WithProfile("lan"))
	t.Run("abstract", func(t *testing.T) { abstractSockets(c.For(t)) })
	t.Run("paths", func(t *testing.T) { socketsInRun(c.For(t)) })
	t.Run("rules", func(t *testing.T) { socketRules(c.For(t)) })
	t.Run("listen", func(t *testing.T) { listenIsLocal(c.For(t)) })
	t.Run("faults", func(t *testing.T) { sharedSocketFaults(c.For(t)) })
}

// has waits until node n lists the states in want for a socket name, one for each node that offers the name.
func has(c *harness.Cluster, n id.Node, name string, want ...string) {
	c.T.Helper()
	testkit.Eventually(c.T, fmt.Sprintf("node %d has %q of %s", n, want, name), func() bool {
		list, err := harness.Call[api.SocketList](c.Context(), c, n, api.MethodSocketList, struct{}{})
		var got []string
		for _, s := range list.Sockets {
			if s.Name == name {
				got = append(got, s.Here)
			}
		}
		return err == nil && slices.Equal(got, want)
	})
}

const severalNodes = "several nodes have a socket with this name"

func abstractSockets(c *harness.Cluster) {
	server, client, other := startPuppet(c, 1), startPuppet(c, 2, harness.Nobody()...), startPuppet(c, 3)
	server.does(`s = serve("@bus")`)
	client.says(`call("@bus")`, "None")
	server.says(`answer(s), peer()`, "('hello', ("+client.pid+", 65534, 65534))")
	client.says(`peer()`, "("+server.pid+", 0, 0)")

	client.says(`serve("@bus")`, "EADDRINUSE") // another user

	// The server restarts on another node, and its existing connection keeps working.
	server.does(`s.close()`)
	other.does(`s = serve("@bus", socket.SOCK_SEQPACKET)`)
	server.says(`c.send(b"bye")`, "3")
	client.says(`c.recv(9)`, "b'bye'")
	client.comesTo(`call("@bus", kind=socket.SOCK_SEQPACKET)`, "None")
	other.says(`answer(s), s.close()`, "('hello', None)")
	has(c, 2, "@bus")
	client.says(`call("@bus", kind=socket.SOCK_SEQPACKET)`, "ECONNREFUSED")

	// Programs in C often give the size of the whole address, so that the name ends in zeros.
	const padded = `"@padded".ljust(108, "\0")`
	server.does(`s = serve(%s)`, padded)
	client.comesTo(`call(`+padded+`)`, "None")
	server.says(`answer(s), s.close()`, "('hello', None)")

	// A per-node server binds the same name on each node, and keeps its clients while another instance is down.
	server.does(`s = serve("@each")`)
	has(c, 3, "@each", api.SocketProxy)
	other.does(`s = serve("@each"); call("@each", "own")`)
	other.says(`answer(s)`, "own")
	has(c, 2, "@each", severalNodes, severalNodes)
	testkit.Eventually(c.T, "node 1 keeps the name to itself", func() bool {
		return strings.Count(c.Must(1, "cat", "/run/ssi/sockets.kept"), "@each") == 1
	})
	other.does(`s.close()`)
	has(c, 3, "@each", severalNodes)

	own, service := startPuppet(c, 1, "localview"), service(c, 1)
	own.does(`s = serve("@own")`)
	service.does(`s = serve("@service")`)
	server.does(`a, b, d = serve(""), serve("@ssi/x"), serve("@ninebytes"); e = serve("@last")`)
	has(c, 2, "@last", api.SocketProxy)
	for _, name := range []string{`"@own"`, `"@service"`, `"@ssi/x"`, `"@ninebytes"`, server.ask(`ascii("@" + a.getsockname()[1:].decode())`)} {
		client.says("call("+name+")", "ECONNREFUSED")
	}
}

// service starts a puppet without the seccomp filter, like a systemd service.
func service(c *harness.Cluster, n id.Node, by ...string) *puppet {
	c.T.Helper()
	return startPuppetOf(c, n, lab.Cmd{Args: by, Console: true})
}

func socketsInRun(c *harness.Cluster) {
	const dir, name = "/run/postgresql", "/run/postgresql/.s.PGSQL.1"
	c.Must(1, "install", "-d", "-o", "7", "-g", "8", "-m", "2775", dir)
	server, client, stranger := service(c, 1), startPuppet(c, 2), startPuppet(c, 2, harness.Nobody()...)
	server.does(`os.seteuid(7); s = serve("/var%s"); os.chmod(%[1]q, 0o770)`, name)
	client.comesTo(`owner("`+dir+`"), owner("`+name+`")`, "('7 8 42775', '7 8 140770')")
	client.comesTo(`call("`+name+`")`, "None")
	server.says(`answer(s), peer()`, "('hello', ("+client.pid+", 0, 0))")
	client.says(`peer()[1]`, "7")
	stranger.says(`call("`+name+`")`, "EACCES")
	stranger.says(`serve("`+name+`")`, "EADDRINUSE")

	// A local server takes precedence. With the seccomp filter it binds as if there were no file. Without the filter
	// it must remove the file, like a stale socket.
	has(c, 3, name, api.SocketProxy)
	client.does(`s = serve(%q); call(%[1]q, "own")`, name)
	client.says(`answer(s), s.close(), os.unlink("`+name+`")`, "('own', None, None)")
	second := service(c, 3)
	second.does(`os.unlink(%q); os.seteuid(7); s = serve(%[1]q); call(%[1]q, "own")`, name)
	second.says(`answer(s)`, "own")

	// After the local server crashes and the first server restarts, a proxy replaces the stale file.
	second.kill()
	server.does(`s.close(); os.unlink(%q)`, name)
	has(c, 1, name)
	client.comesTo(`os.path.exists("`+name+`")`, "False")
	server.does(`s = serve(%q)`, name)
	has(c, 3, name, api.SocketProxy)

	// In a sticky directory, write permission does not let another user take the name.
	server.does(`t = serve("/tmp/.s.PGSQL.2")`)
	has(c, 2, "/tmp/.s.PGSQL.2", api.SocketProxy)
	stranger.says(`serve("/tmp/.s.PGSQL.2")`, "EADDRINUSE")

	// No proxy is created through a symbolic link, in another user's directory, or over a file.
	c.Must(2, "sh", "-c", "ln -s /etc /tmp/.X11-unix; touch /run/docker.sock")
	c.Must(3, "install", "-d", "-o", "9", "/tmp/.X11-unix")
	server.does(`os.seteuid(0); os.mkdir("/tmp/.X11-unix"); x, d = serve("/tmp/.X11-unix/X9"), serve("/run/docker.sock")`)
	has(c, 2, "/tmp/.X11-unix/X9", "too many levels of symbolic links")
	has(c, 3, "/tmp/.X11-unix/X9", "directory .X11-unix: the path has a different owner on this node")
	has(c, 2, "/run/docker.sock", "the name already exists on this node")
}

func socketRules(c *harness.Cluster) {
	server, client := service(c, 1), startPuppet(c, 2, harness.Nobody()...)
	server.does(`s, d = serve(("::", 7000)), serve("@log", socket.SOCK_DGRAM); os.umask(0); p = serve("/run/log", socket.SOCK_DGRAM)`)
	c.MustFail(2, 1, []string{"root"}, append(slices.Clone(harness.Nobody()), "ssi", "socket", "share", "7000")...)
	c.MustFail(2, 1, []string{`"53/udp" cannot be shared`}, "ssi", "socket", "share", "7000", "53/udp")
	client.says(`call(("127.0.0.1", 7000))`, "ECONNREFUSED")
	c.Must(3, "ssi", "socket", "share", "7000", "@l?g", "/var/run/log")
	for _, ip := range []string{"127.0.0.1", "::1"} {
		client.comesTo(`call(("`+ip+`", 7000))`, "None")
		server.says(`answer(s)`, "hello")
		if out := c.Must(1, "ss", "-Hte", "state", "established", "dport", "=", ":7000"); !strings.Contains(out, "uid:65534") {
			c.T.Errorf("the connection is not the client's: %s", out)
		}
	}
	for socket, name := range map[string]string{"d": "@log", "p": "/run/log"} {
		client.comesTo(`call("`+name+`", kind=socket.SOCK_DGRAM)`, "None")
		server.says(socket+`.recv(9)`, "b'hello'")
	}
	c.Must(3, "ssi", "socket", "unshare", "7000", "@log", "/run/log")
	for _, name := range []string{"127.0.0.1:7000", "@log", "/run/log"} {
		has(c, 2, name)
	}
	client.says(`call("/run/log")`, "ENOENT")
	client.does(`s = serve(("127.0.0.1", 7000))`)
}

// listenIsLocal checks that listen(2) needs no daemon, and that its effects still reach the other nodes.
func listenIsLocal(c *harness.Cluster) {
	server, client := startPuppet(c, 1), startPuppet(c, 2)
	server.does(`s = socket.socket(socket.AF_UNIX); s.bind("\0late")`)
	server.says(`socket.socket(socket.AF_UNIX).bind("\0late")`, "EADDRINUSE")
	server.says(`s.bind("\0late")`, "EINVAL")
	resume := c.StopDaemon(1, "iod")
	server.does(`t = serve(("127.0.0.1", 7001)); s.listen()`)
	server.does(`u = socket.socket(); storage = bytes([socket.AF_INET, 0, 0, 0, 127, 0, 0, 1]).ljust(128, b"\0")`)
	server.says(`ctypes.CDLL(None).bind(u.fileno(), storage, 128)`, "0")
	if out := c.Must(1, "sh", "-c", "ps -o state= -p $(pgrep -xf 'ssi iod')"); !strings.Contains(out, "T") {
		c.T.Fatal("the calls waited until iod was restarted")
	}
	resume()
	client.does(`call("@late")`)
	server.says(`answer(s)`, "hello")

	// Clients see the credentials that the server had in listen.
	server.does(`s = socket.socket(socket.AF_UNIX); s.bind("\0dropped"); os.seteuid(7); s.listen(); os.seteuid(0)`)
	client.comesTo(`call("@dropped"), peer()`, "(None, ("+server.pid+", 7, 0))")

	startPuppet(c, 1, "localview").does(`s = serve(("127.0.0.1", 7002))`)
	startPuppet(c, 1, append(harness.Nobody(), "localview")...).does(`s = serve(("127.0.0.1", 7003))`)
	c.Must(1, "ssi", "socket", "share", "7002", "7003", "7001")
	has(c, 2, "127.0.0.1:7001", api.SocketProxy)
	client.says(`call(("127.0.0.1", 7002))`, "ECONNREFUSED")
	client.says(`call(("127.0.0.1", 7003))`, "ECONNREFUSED")
}

func sharedSocketFaults(c *harness.Cluster) {
	const path = "/tmp/.s.PGSQL.2"
	server, client := startPuppet(c, 3), startPuppet(c, 2)
	server.does(`s, p = serve("@faults"), serve(%q)`, path)
	for _, n := range []id.Node{2, 3} {
		has(c, 2, path, api.SocketProxy)
		client.does(`call("@faults")`)
		server.says(`answer(s)`, "hello")
		c.KillDaemon(n, "iod")
		client.does(`c.sendall(b"x")`)
		server.says(`c.recv(1)`, "b'x'")
		has(c, 2, "@faults", api.SocketProxy)
	}
	has(c, 2, path, api.SocketProxy)
	client.does(`call(%q)`, path)
	server.says(`answer(p)`, "hello")
	testkit.Must(c.T, c.Crash(c.Context(), 3))
	client.does(`s = serve("@after")`) // this waits until that node is declared dead
	client.says(`c.recv(1)`, "b''")
	client.comesTo(`os.path.exists("`+path+`")`, "False")
	has(c, 1, "@faults")
}

// TestIPCSharedServers: real servers on one node, and their clients on the others as if they were there.
func TestIPCSharedServers(t *testing.T) {
	testkit.Long(t, "it starts database and X servers")
	found, _ := filepath.Glob("/usr/lib/postgresql/*/bin")
	if _, err := exec.LookPath("x11perf"); err != nil || len(found) == 0 {
		t.Skip("skipped: it needs the packages postgresql, redis-server, xvfb, x11-utils and x11-apps")
	}
	for name, change := range map[string]func(*lab.Options){"own": func(*lab.Options) {}, "cfs": func(o *lab.Options) { o.CFS = true }} {
		t.Run(name, func(t *testing.T) {
			c := harness.Start(t, 3, change)
			const postgres = "setpriv --reuid=postgres --regid=postgres --clear-groups "
			c.Script(3, "install -d -o postgres -g postgres -m 2775 /run/postgresql; install -d -o postgres /tmp/pg; "+
				postgres+found[0]+"/initdb -N -A peer /tmp/pg; "+postgres+found[0]+"/pg_ctl -D /tmp/pg -l /tmp/pg/log start")
			c.StartJob(3, "x", "Xvfb :7")
			c.Script(3, "ssi socket share 6379; redis-server --daemonize yes --bind 127.0.0.1 --save ''")
			const psql = postgres + `psql -Atc "select 'I am ' || current_user" 2>&1; true`
			reached := func() {
				for _, n := range []id.Node{1, 2} {
					c.WaitOutput(n, psql, "I am postgres")
					c.WaitOutput(n, "psql -U postgres 2>&1; true", "Peer authentication failed")
					c.WaitOutput(n, "redis-cli ping 2>&1; true", "PONG")
					c.WaitOutput(n, "DISPLAY=:7 xdpyinfo -ext MIT-SHM 2>&1; true", "MIT-SHM version")
				}
			}
			reached()
			c.WaitOutput(2, "DISPLAY=:7 x11perf -repeat 1 -reps 5 -shmput10", "ShmPutImage")
			for _, n := range []id.Node{2, 3} {
				c.KillDaemon(n, "iod")
				reached()
			}
			c.StartJob(2, "x", "Xvfb :7 -screen 0 320x200x24")
			if name == "cfs" { // the nodes share /tmp, and so the server's lock file
				c.WaitOutput(2, "cat /run/x", "Server is already active for display 7")
			} else {
				c.WaitOutput(2, "DISPLAY=:7 xdpyinfo 2>&1; true", "320x200")
			}
			testkit.Must(t, c.Crash(c.Context(), 3))
			c.WaitOutput(2, psql, "No such file or directory")
			has(c, 2, "127.0.0.1:6379")
			c.Script(2, "redis-server --daemonize yes --save ''")
			c.WaitOutput(1, "redis-cli ping 2>&1; true", "PONG")
		})
	}
}
