package ipc_test

import (
	"fmt"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"ssi/internal/id"
	"ssi/internal/testkit"
	"ssi/test/harness"
)

// TestQueues: POSIX message queues do between three nodes what the kernel does on one.
func TestQueues(t *testing.T) {
	t.Parallel()
	c := harness.Start(t, 3, harness.WithProfile("lan"))
	for _, nodes := range [][3]id.Node{{1, 1, 1}, {1, 2, 3}} {
		t.Run(fmt.Sprint(nodes), func(t *testing.T) {
			c := c.For(t)
			home, a, b := startPuppet(c, nodes[0]), startPuppet(c, nodes[1]), startPuppet(c, nodes[2])
			for _, step := range []func(home, a, b *puppet){queueNames, queueMessages, queueBadInput, queueWaits,
				queueNotifications, queueEnds} {
				step(home, a, b)
			}
		})
	}
	t.Run("one maker", func(t *testing.T) { queueMakers(c.For(t)) })
	t.Run("localview", func(t *testing.T) { ownQueues(c.For(t)) })
	t.Run("limits", func(t *testing.T) { queueLimits(c.For(t)) })
	t.Run("moves", func(t *testing.T) { queueMoves(c.For(t)) })
	t.Run("moves from its home", func(t *testing.T) { queueMovesFromHome(c.For(t)) })
	t.Run("faults", func(t *testing.T) { queueFaults(c.For(t)) })
}

func queueNames(home, a, b *puppet) {
	a.says(`mq_open("/q")`, "ENOENT")
	a.says(`mq_unlink("/q")`, "ENOENT")
	a.says(`mq_open("/q", O_CREAT, most=0)`, "EINVAL")
	home.does(`os.umask(0o022); q = mq_open("/q", O_RDWR | O_CREAT | O_EXCL)`)
	home.says(`q < 512`, "True")
	a.says(`mq_open("/q", O_CREAT | O_EXCL)`, "EEXIST")
	a.does(`q = mq_open("/q", O_RDWR | O_CREAT, most=5)`)
	b.does(`q = mq_open("/q"); os.seteuid(65534); r = mq_open("/q", O_RDONLY | O_NONBLOCK)`)
	b.says(`mq_open("/q", O_WRONLY)`, "EACCES")
	b.says(`mq_unlink("/q")`, "EACCES")
	b.does(`os.seteuid(0)`)
	b.says(`os.get_inheritable(q)`, "False")
}

func queueMessages(home, a, b *puppet) {
	a.says(`ready(q)`, "w")
	b.says(`receive(r)`, "EAGAIN")
	a.says(`send(q, "low", 1), ready(q)`, "(0, 'rw')")
	home.says(`send(q, "", 32767)`, "0")
	b.says(`attributes(r), ready(r)`, "((2048, 2, 16, 2), 'r')")
	a.says(`attributes(q, O_NONBLOCK)`, "(0, 2, 16, 2)")
	a.says(`send(q, "more")`, "EAGAIN")
	a.says(`attributes(q, 0)`, "(2048, 2, 16, 2)")
	a.does(`d = libc.dup(q)`)
	a.says(`receive(d), os.close(d)`, "(':32767', None)")
	home.says(`receive(q)`, "low:1")
	a.does(`e = select.epoll(); e.register(q, select.EPOLLIN | select.EPOLLET); attributes(q)`)
	for range 2 {
		a.begin(`len(e.poll())`)
		b.says(`send(q, "edge")`, "0")
		a.then("1")
		a.says(`receive(q)`, "edge:0")
	}
	a.says(`os.wait()[1] if os.fork() else os._exit(send(q, "child"))`, "0")
	b.says(`receive(q)`, "child:0")
}

func queueBadInput(_, a, b *puppet) {
	b.says(`send(r, "x")`, "EBADF")
	a.does(`e.close(); w = mq_open("/q", O_WRONLY)`)
	for _, bad := range [][2]string{
		{`receive(w)`, "EBADF"},
		{`send(q, "x" * 17)`, "EMSGSIZE"},
		{`receive(q, size=15)`, "EMSGSIZE"},
		{`send(q, "x", 32768)`, "EINVAL"},
		{`checked(libc.mq_send(q, long(8), long(1), 0))`, "EFAULT"},
		{`checked(libc.mq_send(q, b"", long(-1), 0))`, "EMSGSIZE"},
		{`checked(libc.mq_timedsend(q, b"", long(0), 0, struct.pack("qq", 0, 10**9)))`, "EINVAL"},
		{`checked(libc.mq_timedsend(q, b"", long(0), 0, long(8)))`, "EFAULT"},
		{`checked(libc.mq_getattr(q, long(8)))`, "EFAULT"},
		{`attributes(q, 1)`, "EINVAL"},
		{`notify(q, how=9)`, "EINVAL"},
		{`notify(q, number=65)`, "EINVAL"},
		{`mq_open("/q", 3)`, "EINVAL"},
		{`mq_open("/q/")`, "EACCES"},
		{`mq_open("/")`, "ENOENT"},
		{`mq_open("/" + "x" * 256, O_CREAT)`, "ENAMETOOLONG"},
		{`send(os.dup2(0, 600), "x")`, "EBADF"},
		{`send(601, "x")`, "EBADF"},
	} {
		a.says(bad[0], bad[1])
	}
	a.does(`os.close(w)`)
}

func queueWaits(home, a, b *puppet) {
	a.says(`receive(q, -1)`, "ETIMEDOUT")
	a.does(`began = time.time()`)
	a.says(`receive(q, 0.05)`, "ETIMEDOUT")
	a.says(`time.time() - began >= 0.05`, "True")
	a.waitsIn(unix.SYS_MQ_TIMEDRECEIVE, `receive(q)`)
	a.signal("USR1")
	a.then("EINTR")
	a.does(`signal.siginterrupt(signal.SIGUSR1, False)`)
	a.waitsIn(unix.SYS_MQ_TIMEDRECEIVE, `receive(q)`)
	a.signal("USR1")
	b.says(`send(q, "late")`, "0")
	a.then("late:0")

	dies := startPuppet(a.c, a.node)
	dies.waitsIn(unix.SYS_MQ_TIMEDRECEIVE, `receive(mq_open("/q"))`)
	dies.kill()
	home.says(`send(q, "1"), send(q, "2")`, "(0, 0)")
	a.says(`send(q, "never", seconds=0.01)`, "ETIMEDOUT")
	a.waitsIn(unix.SYS_MQ_TIMEDSEND, `send(q, "3")`)
	b.says(`receive(q), receive(q), receive(q)`, "('1:0', '2:0', '3:0')")
	a.then("0")
}

func queueNotifications(home, a, b *puppet) {
	a.says(`notify(q)`, "0")
	for _, p := range []*puppet{home, a, b} {
		p.says(`notify(q)`, "EBUSY")
	}
	a.does(`os.close(mq_open("/none", O_CREAT)); mq_unlink("/none")`)
	b.does(`os.close(r)`)
	b.says(`send(q, "x")`, "0")
	a.says(`notified(), receive(q)`, "((-3, "+b.pid+"), 'x:0')")

	home.comesTo(`notify(q)`, "0")
	a.says(`send(q, "x")`, "0")
	home.says(`notified(), receive(q)`, "((-3, "+a.pid+"), 'x:0')")

	a.says(`notify(q, 2, 0, ctypes.cast(callback, ctypes.c_void_p).value)`, "0")
	home.says(`send(q, "x"), receive(q)`, "(0, 'x:0')")
	a.says(`called.wait()`, "True")

	a.says(`notify(q), libc.mq_notify(q, None)`, "(0, 0)")
	b.does(`r = mq_open("/q"); notify(r); os.close(r)`)
	a.comesTo(`notify(q, how=1)`, "0")
	a.says(`libc.mq_notify(q, None), signal.sigpending()`, "(0, set())")
}

// queueEnds: a queue outlives its name, and ends with its last close.
func queueEnds(home, a, b *puppet) {
	b.says(`mq_unlink("/q"), send(q, "x")`, "(0, 0)")
	home.says(`mq_open("/q")`, "ENOENT")
	home.does(`os.close(q)`)
	a.says(`receive(q), os.close(q)`, "('x:0', None)")
	b.kill()
	noQueuesOpen(home.c, 1, 2, 3)
}

// noQueuesOpen waits until the nodes' daemons have no queue open.
func noQueuesOpen(c *harness.Cluster, nodes ...id.Node) {
	c.T.Helper()
	for _, n := range nodes {
		testkit.Eventually(c.T, fmt.Sprint("no open queue on node ", n), func() bool {
			out, _ := c.Try(n, "sh", "-c", `ls /run/ssi/mqueue; ls -l /proc/$(pgrep -P 1 -xf "ssi iod")/fd | grep ssi-mqueue`)
			return out == ""
		})
	}
}

// queueMakers: when several processes create the same name concurrently, exactly one succeeds.
func queueMakers(c *harness.Cluster) {
	all := []*puppet{startPuppet(c, 1), startPuppet(c, 2), startPuppet(c, 3)}
	for range 30 {
		made := 0
		for _, p := range all {
			p.begin(`os.close(mq_open("/race", O_CREAT | O_EXCL))`)
		}
		for _, p := range all {
			if answer := p.next(); answer == "None" {
				made++
			} else if answer != "EEXIST" {
				c.T.Fatalf("node %d: %s", p.node, answer)
			}
		}
		if made != 1 {
			c.T.Fatalf("%d nodes have made the queue", made)
		}
		all[0].says(`mq_unlink("/race")`, "0")
	}
}

func ownQueues(c *harness.Cluster) {
	home, own := startPuppet(c, 1), startPuppet(c, 2, "localview")
	home.does(`q = mq_open("/own", O_RDWR | O_CREAT); send(q, "x")`)
	own.says(`mq_open("/own")`, "ENOENT")
	own.says(`attributes(mq_open("/own", O_CREAT | O_EXCL)), mq_unlink("/own")`, "((0, 2, 16, 0), 0)")
	home.says(`mq_unlink("/own")`, "0")
}

// queueLimits: operations that cannot work from another node return an error.
func queueLimits(c *harness.Cluster) {
	home, p := startPuppet(c, 1), startPuppet(c, 2, harness.Nobody()...)
	home.does(`os.umask(0); q = mq_open("/limits", O_RDWR | O_CREAT)`)
	p.does(`import resource; q = mq_open("/limits"); low = os.dup2(q, 100)`)
	for _, call := range []string{`send(low, "x")`, `receive(low)`, `attributes(low)`, `notify(low)`} {
		p.says(call, "EBADF")
	}
	p.does(`resource.setrlimit(resource.RLIMIT_NOFILE, (512, 512))`)
	p.says(`mq_open("/limits")`, "EMFILE")
	if out := c.Script(3, "ssi ipc"); !strings.Contains(out, "/limits") {
		c.T.Errorf("ssi ipc lacks the queue:\n%s", out)
	}
	home.says(`mq_unlink("/limits")`, "0")
}

func queueMoves(c *harness.Cluster) {
	home, p := startPuppet(c, 1), startPuppet(c, 2)
	home.does(`q = mq_open("/moves", O_RDWR | O_CREAT)`)
	// Use a child, because a puppet shares its standard streams.
	const child = `subprocess.Popen([sys.executable, "-Sc", """import ctypes
c, b = ctypes.CDLL(None), ctypes.create_string_buffer(16)
q, answers = c.mq_open(b"/moves", 0), c.mq_open(b"/answers", 1)
c.mq_send(answers, b"ready", 5, 0)
while (n := c.mq_receive(q, b, 16, None)) > 0: c.mq_send(answers, b, n, 1)"""], stdin=-3, stdout=-3, stderr=-3)`
	home.does(`answers = mq_open("/answers", O_RDWR | O_CREAT)`)
	p.does("child = %s", strings.ReplaceAll(child, "\n", `\n`))
	home.says(`receive(answers), mq_unlink("/moves"), mq_unlink("/answers")`, "('ready:0', 0, 0)")
	for _, to := range []string{"3", "1", "2"} {
		c.Script(2, "migrate "+to+" "+p.ask("child.pid"))
		home.says(`send(q, "`+to+`"), receive(answers)`, "(0, '"+to+":1')")
	}
	home.does(`stays = subprocess.Popen(["cat"], stdin=-1, stdout=-3, stderr=-3, pass_fds=[os.dup2(q, 100)])`)
	if got := c.RunLogin(1, "", "migrate", "2", home.ask("stays.pid")); got.Status == 0 || !strings.Contains(got.Stderr, "local message queue can migrate only") {
		c.T.Errorf("a process has left its queue: %+v", got)
	}
	home.says(`send(q, "")`, "0")
	p.says(`child.wait()`, "0")
	noQueuesOpen(c, 1, 2, 3)
}

// queueMovesFromHome: a queue's creator migrates with its descriptor and its notification registration.
func queueMovesFromHome(c *harness.Cluster) {
	other, p := startPuppet(c, 2), startPuppet(c, 1)
	p.does(`import resource; os.umask(0o027); q = mq_open("/made", O_RDWR | O_CREAT); r = mq_open("/made", O_RDONLY | O_NONBLOCK)`)
	p.does(`migrate = lambda node: checked(libc.syscall(0x5506, node)); size = lambda: os.fstat(q).st_size`)
	p.says(`owner(q), size(), send(q, "first")`, "('0 0 100640', 80, 0)")
	other.does(`q = mq_open("/made"); mq_unlink("/made")`)
	p.says(`migrate(3), size(), receive(r)`, "(0, 0, 'first:0')")
	for _, to := range []string{"2", "3", "1"} {
		p.says(`notify(q), migrate(`+to+`), signal.sigpending()`, "(0, 0, set())")
		other.says(`notify(q)`, "EBUSY")
		other.says(`send(q, "`+to+`")`, "0")
		p.says(`notified(), receive(q)`, "((-3, "+other.pid+"), '"+to+":0')")
		p.says(`receive(r)`, "EAGAIN")
		p.says(`send(r, "x")`, "EBADF")
	}
	p.says(`size(), notify(q)`, "(80, 0)") // the descriptor is native again
	if got := c.RunLogin(1, "", "migrate", "2", p.pid); got.Status == 0 || !strings.Contains(got.Stderr, "sigev_value") {
		c.T.Errorf("a process has left its registration: %+v", got)
	}
	p.says(`libc.mq_notify(q, None), migrate(2), notify(q)`, "(0, 0, 0)")
	c.Script(1, "migrate --dry-run 3 "+p.pid)
	other.says(`send(q, "stayed")`, "0")
	p.says(`notified()[0], receive(q), migrate(1)`, "(-3, 'stayed:0', 0)")
	p.does(`resource.setrlimit(12, (0, 0))`) // RLIMIT_MSGQUEUE
	p.says(`mq_open("/made", O_RDWR | O_CREAT)`, "EMFILE")
}

func queueFaults(c *harness.Cluster) {
	home, a, b := startPuppet(c, 3), startPuppet(c, 1), startPuppet(c, 2)
	home.does(`q = mq_open("/faults", O_RDWR | O_CREAT)`)
	a.does(`q = mq_open("/faults")`)
	b.does(`q = mq_open("/faults"); mq_unlink("/faults"); notify(q)`)
	c.KillDaemon(2, "iod")
	c.KillDaemon(3, "iod")
	home.says(`send(q, "1")`, "0")
	b.says(`notified()[0], receive(q)`, "(-3, '1:0')")
	a.waitsIn(unix.SYS_MQ_TIMEDRECEIVE, `receive(q)`)
	c.KillDaemon(1, "iod")
	b.says(`send(q, "2")`, "0")
	a.then("2:0")

	a.waitsIn(unix.SYS_MQ_TIMEDRECEIVE, `receive(q)`)
	b.begin(`ready(q, select.POLLIN)`)
	testkit.Must(c.T, c.Crash(c.Context(), 3))
	a.then("EIO")
	b.then("rw")
	b.says(`send(q, "x")`, "EIO")
	a.does(`os.close(q)`)
	b.does(`os.close(q)`)
	noQueuesOpen(c, 1, 2)
}

// TestIPCQueuesOnce: each message arrives once and in order while daemons are killed and connections break.
func TestIPCQueuesOnce(t *testing.T) {
	c := harness.Start(t, 3, harness.WithProfile("lan"))
	home, sender, receiver := startPuppet(c, 1), startPuppet(c, 2), startPuppet(c, 3)
	home.does(`q = mq_open("/once", O_RDWR | O_CREAT, most=8)`)
	sender.does(`q, n = mq_open("/once"), 0`)
	sender.does(`t = threading.Thread(target=exec, args=["while not called.is_set(): send(q, str(n)); n += 1", globals()]); t.start()`)
	receiver.does(`q = mq_open("/once"); signal.signal(signal.SIGALRM, lambda *_: None)`)
	receiver.does(`signal.siginterrupt(signal.SIGALRM, False); signal.setitimer(0, 0.003, 0.003)`)
	receiver.begin(`got = list(iter(lambda: receive(q), ":0"))`)
	role := strings.TrimSpace(c.Must(1, "pgrep", "-P", "1", "-xf", "ssi iod"))
	for round := range harness.Rounds(30, 200) {
		sender.comesTo("n > 20 + "+sender.ask("n"), "True")
		if round%25 == 0 {
			c.KillDaemon(id.Node(2+round%2), "iod")
		} else {
			home.does("break_connections(%s)", role)
		}
	}
	sender.does(`called.set(); t.join()`)
	sender.says(`send(q, "")`, "0")
	receiver.then("None")
	sent := sender.ask("n")
	receiver.says(`len(got), got == [f"{i}:0" for i in range(len(got))]`, "("+sent+", True)")
	t.Log(sent, "messages")
}

// TestIPCNotifiedWhileMoving: no notification is lost or duplicated, at whatever point of a migration the message
// arrives.
func TestIPCNotifiedWhileMoving(t *testing.T) {
	c := harness.Start(t, 3, harness.WithProfile("lan"))
	home, p := startPuppet(c, 1), startPuppet(c, 2)
	home.does(`q, back = mq_open("/forth", O_RDWR | O_CREAT), mq_open("/back", O_RDWR | O_CREAT); n = 0`)
	p.does(`q, back = mq_open("/forth", O_RDWR | O_NONBLOCK), mq_open("/back")`)
	p.begin(`len(list(iter(lambda: (notify(q), send(back, ""), signal.sigwait([signal.SIGUSR2]), receive(q))[3], "end:0")))`)
	home.does(`t = threading.Thread(target=exec, args=["while not called.is_set(): receive(back); time.sleep(n %% 7 / 500); ` +
		`send(q, 'x'); n += 1", globals()]); t.start()`)
	for round := range harness.Rounds(12, 90) {
		c.Script(1, fmt.Sprint("migrate ", 1+round%3, " ", p.pid))
		home.comesTo("n > "+home.ask("n"), "True")
	}
	home.does(`called.set(); t.join(); receive(back); send(q, "end")`)
	p.then(home.ask("n"))
}
