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
`

// TestMachinesIPC: each kind of IPC works between two kernels of Debian.
func TestMachinesIPC(t *testing.T) {
	vmtest.Long(t)
	t.Parallel()
	path := filepath.Join(t.TempDir(), "peers")
	compile(t, path, "testdata/peers.c", "-w")
	program, err := os.ReadFile(path)
	testkit.Must(t, err)
	m := newMachinesOf(t, site{root: config.RootCFS, open: true, count: 2, voters: 1, files: map[string]string{
		"srv/patiently": patiently, "srv/peers": string(program), "srv/script": ipcOnMachines}})
	m.found()
	m.boots()
	m.run(m.first, "ssi addnode 52:54:00:55:00:02 --node 2")
	m.node(2).Start()
	m.until(m.first, "ssi onnode 2 stat -f -c %T /", "fuseblk")
	m.first.Type("exit") // this login began before there was a process space
	m.logIn(m.first)
	var said []string
	for _, line := range regexp.MustCompile(`said: (.*)`).FindAllStringSubmatch(m.run(m.first, "/srv/patiently /srv/script"), -1) {
		said = append(said, line[1])
	}
	if got, want := strings.Join(said, " "), "EINTR undone msg mq path abstract status 0 2 one two fifo"; got != want {
		t.Errorf("they say\n%s\nwant\n%s", got, want)
	}
}
