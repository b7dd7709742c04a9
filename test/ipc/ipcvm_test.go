package test

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"ssi/internal/config"
	"ssi/internal/testkit"
	"ssi/internal/vmtest"
)

const ipcOnMachines = talk + `run /srv/peers serve; read x <&4; ssi onnode 2 /srv/peers use; end
ssi onnode 2 ipcs | grep -c ^0x
echo one >/dev/shm/file; ssi onnode 2 sh -c 'echo two >>/dev/shm/file'; cat /dev/shm/file
mkfifo /srv/fifo; ssi onnode 2 sh -c 'echo fifo >/srv/fifo' & cat /srv/fifo; wait
i=$(/srv/shared make 4096); run ssi onnode 2 /srv/shared $i attach put 0 7 say here line; read x <&4
/srv/shared $i attach get 0; echo $i >/run/ask; cat /run/answer
ssi migrate 1 $P >/dev/null; end
i=/dev/shm/mapped; truncate -s 4096 $i; run ssi onnode 2 /srv/shared $i attach put 0 8 say here line get 0; read x <&4
private() { perl -le '$at = syscall(9, 0, 4096, 1, 2, 0, 0); print $at < 0 ? $! : ord unpack "P1", pack "Q", $at' <$i; }
/srv/shared $i attach get 0; private; ssi migrate 1 $P >/dev/null; end
until private | grep -v permitted; do :; done
`

// TestMachinesIPC: each kind of IPC works between two kernels of Debian.
func TestMachinesIPC(t *testing.T) {
	vmtest.Long(t)
	t.Parallel()
	program := func(name string) string {
		path := filepath.Join(t.TempDir(), name)
		compile(t, path, "testdata/"+name+".c", "-w")
		text, err := os.ReadFile(path)
		testkit.Must(t, err)
		return string(text)
	}
	m := newMachinesOf(t, site{root: config.RootCFS, open: true, count: 2, voters: 1, files: map[string]string{
		"srv/patiently": patiently, "srv/peers": program("peers"), "srv/shared": program("shared"), "srv/script": ipcOnMachines}})
	m.found()
	m.boots()
	m.run(m.first, "ssi addnode 52:54:00:55:00:02 --node 2")
	m.node(2).Start()
	m.until(m.first, "ssi onnode 2 stat -f -c %T /", "fuseblk")
	// Like a service, this process has no seccomp filter.
	m.run(m.first, "mkfifo /run/ask /run/answer; setsid -f sh -c '/srv/shared $(cat /run/ask) attach >/run/answer 2>&1'")
	m.first.Type("exit") // this login began before there was a process space
	m.logIn(m.first)
	var said []string
	for _, line := range regexp.MustCompile(`said: (.*)`).FindAllStringSubmatch(m.run(m.first, "/srv/patiently /srv/script"), -1) {
		said = append(said, line[1])
	}
	if got, want := strings.Join(said, " "), "EINTR undone msg mq path abstract status 0 2 one two fifo "+
		"7 attach: EPERM status 0 8 Operation not permitted 8 status 0 8"; got != want {
		t.Errorf("they say\n%s\nwant\n%s", got, want)
	}
}
