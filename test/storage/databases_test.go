package storage_test

import (
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"ssi/internal/api"
	"ssi/internal/id"
	"ssi/internal/testkit"
	"ssi/internal/vmtest"
	"ssi/lab"
	"ssi/test/harness"
)

// database is a service that clients write to while nodes die.
type database struct {
	name, program, setup string
	write, all           string // commands of a client: write a number, print all of them

	mu    sync.Mutex
	acked []int
}

// databases returns the databases, each with an address that moves with it.
func databases() []*database {
	const psql = "PGCONNECT_TIMEOUT=2 psql -h 10.85.0.202 -U postgres -qAt -c "
	return []*database{
		{name: "redis-server", program: "redis-server",
			setup: `apt-get install -y --no-install-recommends redis-server >/tmp/log 2>&1 || tail /tmp/log
printf 'bind * -::*\nprotected-mode no\nappendonly yes\nappendfsync always\n' >>/etc/redis/redis.conf
systemctl restart redis-server && ssi service place redis-server any --address 10.85.0.201/24`,
			write: "timeout 3 redis-cli -h 10.85.0.201 rpush log %d", all: "redis-cli -h 10.85.0.201 lrange log 0 -1"},
		{name: "postgresql@15-main", program: "postgres",
			setup: `apt-get install -y --no-install-recommends postgresql >/tmp/log 2>&1 || tail /tmp/log
cd /etc/postgresql/15/main && echo 'host all all 10.85.0.0/24 trust' >>pg_hba.conf && echo "listen_addresses = '*'" >>postgresql.conf
systemctl restart postgresql@15-main && ssi service place postgresql@15-main any --address 10.85.0.202/24
until ` + psql + `'create table log (n int)'; do sleep 1; done`,
			write: psql + "'insert into log values (%d) returning n'", all: psql + "'select n from log'"},
	}
}

// TestDatabases: nodes die at any time, one after the other, while clients write to databases that the cluster places. Each
// comes back elsewhere with all that it had acknowledged, and never runs twice.
func TestDatabases(t *testing.T) {
	kills, err := strconv.Atoi(os.Getenv("SSI_TEST_KILLS"))
	if err != nil {
		t.Skip("skipped: `make test-all AREA=packages` kills 100 nodes, which takes half an hour")
	}
	c := harness.StartServices(t, 3, vmtest.Services, func(root string) {
		testkit.Must(t, vmtest.Fetch(t.Context(), root, "redis-server postgresql"))
	}, func(o *lab.Options) { o.Disk = 2 << 30 })
	c.WaitSystemd(3)
	all := databases()
	installing, installed := context.WithTimeout(t.Context(), 4*testkit.Patience) // apt takes minutes on a busy machine
	defer installed()
	for _, d := range all {
		out, status, err := c.Exec(installing, 1, "sh", "-c", "export DEBIAN_FRONTEND=noninteractive; "+d.setup)
		if status != 0 || err != nil {
			t.Fatalf("%s: status %d, %v: %s", d.name, status, err, out)
		}
	}

	var down nodesDown
	ctx, stop := context.WithCancel(t.Context())
	var clients sync.WaitGroup
	for _, d := range all {
		clients.Go(func() { d.load(ctx, c, &down) })
	}
	defer clients.Wait()
	defer stop()
	rng := rand.New(rand.NewPCG(1, 2))
	for kill := range kills {
		n := id.Node(rng.IntN(3) + 1)
		before := all[0].count() + all[1].count()
		down.set(n)
		testkit.Must(t, c.Crash(c.Context(), n))
		other := n%3 + 1
		c.WaitState(other, n, api.Down)
		for _, d := range all {
			had := d.count()
			testkit.Eventually(t, d.name+" answers again", func() bool { return d.count() > had })
		}
		testkit.Must(t, c.StartNode(c.Context(), n))
		c.WaitServing(harness.FirstNodes(3))
		down.set(0)
		for _, d := range all {
			runs := fmt.Sprintf("onall --no-prefix sh -c 'ssi services pgrep -x %s >/dev/null && clusternode_num; true'", d.program)
			if got := strings.Fields(c.RunLogin(1, "", "sh", "-c", runs).Stdout); len(got) != 1 {
				t.Errorf("%s runs on nodes %v", d.name, got)
			}
		}
		t.Logf("%s kill %d: node %d; %d writes since the last one", time.Now().Format(time.TimeOnly), kill+1, n, all[0].count()+all[1].count()-before)
	}
	stop()
	clients.Wait()
	for _, d := range all {
		var have []int
		for word := range strings.FieldsSeq(c.RunLogin(1, "", "sh", "-c", d.all).Stdout) {
			n, err := strconv.Atoi(word)
			testkit.Must(t, err)
			have = append(have, n)
		}
		if !slices.IsSorted(have) {
			t.Errorf("%s: not in the order of the writes", d.name)
		}
		lost := 0
		for _, n := range d.acked {
			if _, ok := slices.BinarySearch(have, n); !ok {
				lost++
			}
		}
		if lost > 0 {
			t.Errorf("%s has lost writes that it had acknowledged", d.name)
		}
		t.Logf("%s: %d writes acknowledged, %d lost by %d kills", d.name, len(d.acked), lost, kills)
	}
}

// nodesDown is which node is dead, if any.
type nodesDown struct {
	mu   sync.Mutex
	node id.Node
}

func (d *nodesDown) set(n id.Node) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.node = n
}

// client is a node that runs clients now.
func (d *nodesDown) client() id.Node {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.node == 1 {
		return 2
	}
	return 1
}

func (d *database) count() int {
	d.mu.Lock()
	defer d.mu.Unlock()
	return len(d.acked)
}

// load writes one number after the other, and notes what was acknowledged.
func (d *database) load(ctx context.Context, c *harness.Cluster, down *nodesDown) {
	for n := 1; ctx.Err() == nil; n++ {
		write, cancel := context.WithTimeout(ctx, 5*time.Second)
		out, status, err := c.Console(write, down.client(), "sh", "-c", fmt.Sprintf(d.write, n))
		cancel()
		// redis-cli exits with 0 on errors
		if _, number := strconv.Atoi(strings.TrimSpace(string(out))); err != nil || status != 0 || number != nil {
			select {
			case <-ctx.Done():
			case <-time.After(50 * time.Millisecond):
			}
			continue
		}
		d.mu.Lock()
		d.acked = append(d.acked, n)
		d.mu.Unlock()
	}
}
