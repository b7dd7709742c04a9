package ipc_test

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"ssi/internal/config"
	"ssi/internal/testkit"
	"ssi/internal/vmtest"
	"ssi/test/harness"
)

const ipcOnMachines = harness.DialogPrelude + `run /srv/peers serve; read x <&4; ssi onnode 2 /srv/peers use; end
ssi onnode 2 ipcs | grep -c ^0x
echo one >/dev/shm/file; ssi onnode 2 sh -c 'echo two >>/dev/shm/file'; cat /dev/shm/file
mkfifo /srv/fifo; ssi onnode 2 sh -c 'echo fifo >/srv/fifo' & cat /srv/fifo; wait
i=$(/srv/shared make 4096); run ssi onnode 2 /srv/shared $i attach put 0 7 say here line; read x <&4
/srv/shared $i attach get 0; echo $i >/run/ask; cat /run/answer
ssi migrate 1 $P >/dev/null; end
i=/dev/shm/mapped; truncate -s 4096 $i; run ssi onnode 2 /srv/shared $i attach put 0 8 say here line get 0; read x <&4
private() { perl -le '$at = syscall(9, 0, 4096, 1, 2, 0, 0); print $at < 0 ? $! : ord unpack "P1", pack "Q", $at' <$i; }
/srv/shared $i attach get 0; private
iod() { for p in $(cat /proc/1/task/*/children); do grep -qszx iod /proc/$p/cmdline && echo $p; done; true; }; old=$(iod)
perl -le 'kill 9, shift or die; until (-e "/run/back") { $n++ if syscall(9, 0, 4096, 1, 2, 0, 0) > 0; select $x, $x, $x, 0.01 }
print $n ? "unguarded" : "guarded"' $old <$i 3>&- & until iod | grep -qvx $old; do sleep 0.1; done
/srv/shared $i attach get 0; touch /run/back; wait $!; ssi migrate 1 $P >/dev/null; end
until private | grep -v permitted; do :; done
`

// TestMachinesIPC: each kind of IPC works between two kernels of Debian.
func TestMachinesIPC(t *testing.T) {
	vmtest.Long(t)
	t.Parallel()
	program := func(name string) string {
		path := filepath.Join(t.TempDir(), name)
		harness.Compile(t, path, "testdata/"+name+".c", "-w")
		text, err := os.ReadFile(path)
		testkit.Must(t, err)
		return string(text)
	}
	m := harness.StartSite(t, harness.Site{Root: config.RootCFS, Unencrypted: true, Count: 2, Voters: 1, Files: map[string]string{
		"srv/patiently": harness.WatchdogScript, "srv/peers": program("peers"), "srv/shared": program("shared"), "srv/script": ipcOnMachines}})
	m.InitCluster()
	m.WaitNetboot()
	m.Must(m.First, "ssi addnode 52:54:00:55:00:02 --node 2")
	m.NetbootNode(2).Start()
	m.WaitOutput(m.First, "ssi onnode 2 stat -f -c %T /", "fuseblk")
	// Like a service, this process has no seccomp filter.
	m.Must(m.First, "mkfifo /run/ask /run/answer; setsid -f sh -c '/srv/shared $(cat /run/ask) attach >/run/answer 2>&1'")
	m.First.Type("exit") // this login began before there was a process space
	m.LogIn(m.First)
	var said []string
	for _, line := range regexp.MustCompile(`said: (.*)`).FindAllStringSubmatch(m.Must(m.First, "/srv/patiently /srv/script"), -1) {
		said = append(said, line[1])
	}
	if got, want := strings.Join(said, " "), "EINTR undone msg mq path abstract status 0 2 one two fifo "+
		"7 attach: EPERM status 0 8 Operation not permitted 8 guarded 8 status 0 8"; got != want {
		t.Errorf("they say\n%s\nwant\n%s", got, want)
	}
}
