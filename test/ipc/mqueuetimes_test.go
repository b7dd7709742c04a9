package ipc_test

import (
	"os"
	"testing"

	"ssi/test/harness"
)

// medians defines median(text) for a puppet, which times a statement in microseconds.
const medians = `median = lambda text, n=2000: round(sorted(__import__("timeit").repeat(text, number=1, repeat=n, globals=globals()))[n // 2] * 1e6, 1)`

// TestIPCTimesQueuesAndNames measures message queues, bind(2) and listen(2) with and without the seccomp filter. Both
// figures include Python's overhead.
func TestIPCTimesQueuesAndNames(t *testing.T) {
	if os.Getenv("SSI_BENCH") == "" {
		t.Skip("skipped: a measurement; SSI_BENCH=1 runs it")
	}
	c := harness.Start(t, 2)
	plain, home, far := service(c, 1), startPuppet(c, 1), startPuppet(c, 2)
	for _, p := range []*puppet{plain, home, far} {
		p.does(`q = mq_open("/times", O_RDWR | O_CREAT); %s`, medians)
	}
	for _, text := range []string{`send(q, "x"); receive(q)`, `os.close(mq_open("/times"))`} {
		ask := "median('" + text + "')"
		t.Logf("%-36s Linux %s µs, at home %s µs, from another node %s µs", text, plain.ask("%s", ask),
			home.ask("%s", ask), far.ask("%s", ask))
	}
	for _, name := range []string{`("127.0.0.1", 0)`, `""`, `"@times"`} {
		ask := "median('serve(" + name + ").close()', 500)"
		t.Logf("bind and listen, %-19s Linux %s µs, in the cluster %s µs", name, plain.ask("%s", ask), home.ask("%s", ask))
	}
	const rounds = 200
	reached := 0
	for i := range rounds {
		home.does(`s = serve("@soon%03d")`, i)
		if far.ask(`call("@soon%03d")`, i) == "None" {
			reached++
		}
	}
	t.Logf("%d of %d abstract names are reached as soon as listen has returned", reached, rounds)
}
