package migrate_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os/exec"
	"strings"
	"sync"
	"testing"
	"time"

	"ssi/internal/config"
	"ssi/internal/retry"
	"ssi/internal/testkit"
	"ssi/internal/vm"
	"ssi/internal/vmtest"
	"ssi/test/harness"
)

// roundPackages are the packages that testdata/round.sh and kexec need. Debian's Node.js is too old; see addNode.
const roundPackages = "curl,default-jre-headless,gcc,kexec-tools,libc6-dev,make,nginx-light,postgresql,python3," +
	"tmux,vim,xz-utils"

// roundTime limits the reboot of three emulated machines.
const roundTime = 20 * time.Minute

// addKernel puts a kernel, its modules and the initramfs of each node into a root.
func addKernel(t *testing.T, root string, k vmtest.Kernel) error {
	m := &harness.Machines{T: t, Kernel: k, Binary: vmtest.Binary(t)}
	out, err := exec.Command("sh", "-ec", `cd "$0"; cp "$1" srv/kernel; cp -a "$2" lib/modules; chroot . depmod "$3"
cp "$4" srv/initrd1; cp "$5" srv/initrd2; cp "$6" srv/initrd3`, root, k.Image, k.Modules, k.Version,
		m.DirectInitramfs(1), m.DirectInitramfs(2), m.DirectInitramfs(3)).CombinedOutput()
	if err != nil {
		return fmt.Errorf("add a kernel: %w: %s", err, out)
	}
	return nil
}

// addNode copies this machine's Node.js into a root.
func addNode(t *testing.T, root string) error {
	out, err := exec.Command("sh", "-ec", `cp "$1" "$0/usr/bin/node"; chroot "$0" node --version`, root,
		testkit.Program(t, "node")).CombinedOutput()
	if err != nil {
		return fmt.Errorf("add Node.js: %w: %s", err, out)
	}
	return nil
}

// addDatabase creates the round's database in a root, which would take an emulated machine minutes.
func addDatabase(root string) error {
	out, err := exec.Command("unshare", "--mount", "--ipc", "--net", "--pid", "--fork", "sh", "-ec", `cd "$0"
mount --rbind /dev dev; mount -t tmpfs none dev/shm; mount -t tmpfs none tmp
chroot . sh -ec 'install -d -o nobody /srv/w; sh /srv/round.sh initdb'`, root).CombinedOutput()
	if err != nil {
		return fmt.Errorf("create the database: %w: %s", err, out)
	}
	return nil
}

// roundVIP is the virtual address of the round.
const roundVIP = "10.55.0.50"

// askVirtual sends requests to the Go server at the virtual address until stop is called. One client keeps its
// connection, and the other makes a new one for each request.
func askVirtual(t *testing.T, outside *vm.Netns) (stop func()) {
	ctx, cancel := context.WithCancel(t.Context())
	var g sync.WaitGroup
	for _, keeps := range []bool{true, false} {
		dials := 0
		client := http.Client{Timeout: roundTime, Transport: &http.Transport{DisableKeepAlives: !keeps,
			DialContext: func(ctx context.Context, network, address string) (conn net.Conn, err error) {
				dials++
				err = outside.Do(func() error {
					conn, err = (&net.Dialer{}).DialContext(ctx, network, address)
					return err
				})
				return conn, err
			}}}
		g.Go(func() {
			defer client.CloseIdleConnections()
			requests, longest := 0, time.Duration(0)
			for ; retry.Pause(ctx, time.Second) == nil; requests++ {
				began := time.Now()
				reply, err := client.Get("http://" + roundVIP + ":8080/")
				if err == nil {
					_, err = io.Copy(io.Discard, reply.Body)
					_ = reply.Body.Close()
				}
				if err != nil || keeps && dials > 1 { // the client would repeat a request after a reset
					t.Errorf("request %d, at %s, on connection %d: %v", requests, began.Format(time.TimeOnly), dials, err)
					return
				}
				longest = max(longest, time.Since(began))
			}
			t.Logf("%d requests on %d connections; the longest took %v", requests, dials, longest)
		})
	}
	return func() {
		cancel()
		g.Wait()
	}
}

// rollMachines reboots all machines from the console of the first, checks their kernels, and returns the
// round's log.
func rollMachines(m *harness.Machines, kernel string) string {
	m.T.Helper()
	m.First.Type("ssi reboot --rolling")
	ctx, cancel := context.WithTimeout(m.T.Context(), roundTime)
	defer cancel()
	_, err := m.First.Expect(ctx, ` login: $`)
	testkit.Must(m.T, err)
	m.First.Type("root")
	m.First.Say(`# $`)
	var round string
	for !strings.Contains(round, "have rebooted") {
		if round, _ = m.First.Run(harness.SlowPoll + "ssi clreg get /sys/reboot"); ctx.Err() != nil ||
			strings.Contains(round, `"stopped"`) {
			m.T.Fatalf("the round has not finished: %s", round)
		}
	}
	m.T.Log(strings.ReplaceAll(round, `","`, "\n"))
	m.ExpectLine(m.First, "echo $(for n in 1 2 3; do ssi onnode $n uname -r; done | sort -u)", kernel)
	return round
}

// TestMachinesRollingReboot: jobs keep their PIDs and results while three machines change to a newer kernel by kexec,
// and then back through their firmware. No client of the virtual address sees an error.
func TestMachinesRollingReboot(t *testing.T) {
	vmtest.Long(t)
	t.Parallel()
	older, newer := vmtest.OlderKernel(t), vmtest.CloudKernel(t)
	m, disk := harness.NewSite(t, harness.Site{Root: config.RootCFS, Direct: true, Unencrypted: true, Count: 3, Voters: 3,
		Kernel: vmtest.OlderKernel, ExtraPackages: roundPackages, Files: roundFiles(t),
		Prepare: func(root string) error {
			return errors.Join(addKernel(t, root, newer), addNode(t, root), addDatabase(root))
		}})
	reboots := func(s *vm.Spec) { s.Reboot, s.Memory = true, 2048 }
	m.First = m.StartInstalled("first", 1, disk, reboots)
	m.InitClusterInCFS()
	for _, n := range []int{2, 3} {
		m.DirectNode(n, reboots).Start()
		m.WaitOutput(m.First, fmt.Sprintf("ssi onnode %d %s", n, harness.RootTypeCommand), "fuse.cfs")
	}
	m.WaitOutput(m.First, "echo voters $(ssi cluster | grep -c voter)", "voters 3")
	// An emulated node that loads a kernel beside the jobs can lose its lease.
	m.Must(m.First, "for n in 1 2 3; do ssi onnode $n kexec -s -l /srv/kernel --initrd=/srv/initrd$n --reuse-cmdline; done")
	const round = "PAUSE=6 ssi onnode 2 sh /srv/round.sh " // emulation is 30 to 50 times slower than a lab
	// On one node, all users of loopback would migrate as one job. On a slow host, its pause exceeds their timeouts.
	m.Must(m.First, "PAUSE=6 ssi onnode 3 sh /srv/round.sh database")
	m.Must(m.First, round+"start")
	m.WaitOutput(m.First, harness.SlowPoll+round+"ready", "all work")
	m.Must(m.First, round+"list >/srv/before")
	m.Must(m.First, `printf '[cvip]\naddress = ["`+roundVIP+`"]\n' >>/etc/ssi/ssi.toml; ssi reload; ssi port add 8080`)
	m.WaitOutput(m.First, "ssi cluster -v", "by direct routing")
	m.WaitOutput(m.First, harness.SlowPoll+"echo routes $(for n in 1 2 3; do ssi onnode $n cat /proc/net/ip_vs; done | grep -c Route)",
		"routes 3")
	defer askVirtual(t, m.Netns("ic", "eth0", "10.55.0.200/24"))()

	var log string
	for _, kernel := range []string{newer.Version, older.Version} {
		log += rollMachines(m, kernel)
		m.Must(m.First, round+"list | diff /srv/before - && "+round+"ready")
	}
	logPauses(t, log)
	m.Must(m.First, round+"finish")
	m.WaitOutput(m.First, harness.SlowPoll+"echo results "+wholeOutput+" end", "results "+wholeResults+" end")
}
