package service

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"fmt"
	"io"
	"maps"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	godbus "github.com/godbus/dbus/v5"

	"ssi/internal/api"
	"ssi/internal/id"
	"ssi/internal/testkit"
)

const stdioSocket = "SERVICE_TEST_STDIO"

func TestMain(m *testing.M) {
	if socket := os.Getenv(stdioSocket); socket != "" { // the end of a Relay on another node
		if err := Stdio(socket, os.Stdin, os.Stdout); err != nil {
			os.Exit(1)
		}
		os.Exit(0)
	}
	os.Exit(m.Run())
}

// fakeSystemd answers each call with its own name.
func fakeSystemd(t *testing.T, name string) (socket string) {
	t.Helper()
	socket = filepath.Join(t.TempDir(), name)
	l, err := net.Listen("unix", socket)
	testkit.Must(t, err)
	t.Cleanup(func() { _ = l.Close() })
	go func() {
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			go answerCalls(c, name)
		}
	}()
	return socket
}

func answerCalls(c net.Conn, name string) {
	defer func() { _ = c.Close() }()
	r := bufio.NewReader(c)
	for line := ""; strings.TrimSpace(line) != "BEGIN"; {
		var err error
		if line, err = readLine(r); err != nil {
			return
		}
		const ok = "OK 0123456789abcdef0123456789abcdef"
		auth := fmt.Sprintf("AUTH EXTERNAL %x", strconv.Itoa(os.Geteuid()))
		answer := map[string]string{"AUTH": "REJECTED EXTERNAL", "AUTH EXTERNAL": "DATA", "DATA": ok, auth: ok, "NEGOTIATE_UNIX_FD": "ERROR"}[strings.Join(strings.Fields(strings.Trim(line, "\x00")), " ")]
		if answer != "" {
			_, _ = io.WriteString(c, answer+"\r\n")
			time.Sleep(10 * time.Millisecond) // it is busy
		}
	}
	if r.Buffered() > 0 { // systemd would not look at that until more comes
		return
	}
	for serial := uint32(1); ; serial++ {
		raw, err := readMessage(r)
		if err != nil {
			return
		}
		m := decode(raw)
		body := any(name)
		if listsUnits(m) {
			body = []unitStatus{{Name: "ssh.service", Description: name, Path: "/a", JobPath: "/"}, {Name: "cron.service", Description: name, Path: "/b", JobPath: "/"}}
		}
		reply := godbus.Message{Type: godbus.TypeMethodReply, Body: []any{body}, Headers: map[godbus.HeaderField]godbus.Variant{
			godbus.FieldReplySerial: godbus.MakeVariant(m.Serial()), godbus.FieldSignature: godbus.MakeVariant(godbus.SignatureOf(body)),
		}}
		var b bytes.Buffer
		if reply.EncodeTo(&b, binary.LittleEndian) != nil {
			return
		}
		binary.LittleEndian.PutUint32(b.Bytes()[8:], serial)
		if _, err := c.Write(b.Bytes()); err != nil {
			return
		}
	}
}

// Each order goes to systemd of the node where its unit runs.
func TestRelay(t *testing.T) {
	here, there := fakeSystemd(t, "here"), fakeSystemd(t, "there")
	where := routes{Home: 1, found: found{Others: []string{"cron.service"}, Alias: map[string]string{"crond.service": "cron.service"}}, Service: map[string]id.Node{"redis@a": 1, "lost": 9}}
	relay := &Relay{Systemd: here, Routes: func() routes { return where }, Far: func(n id.Node) *exec.Cmd {
		cmd := exec.Command(os.Args[0])
		cmd.Env = append(os.Environ(), stdioSocket+"="+there)
		if n == 9 {
			cmd = exec.Command("/nonexistent")
		}
		return cmd
	}}
	at := filepath.Join(t.TempDir(), "relay")
	l, err := net.Listen("unix", at)
	testkit.Must(t, err)
	served := make(chan error, 1)
	go func() { served <- relay.Serve(l) }()
	c, err := godbus.Dial("unix:path=" + at)
	testkit.Must(t, err)
	testkit.Must(t, c.Auth([]godbus.Auth{godbus.AuthExternal(strconv.Itoa(os.Geteuid()))}))
	manager := c.Object("org.freedesktop.systemd1", "/org/freedesktop/systemd1")
	for _, call := range []struct {
		object godbus.BusObject
		method string
		args   []any
		want   string
	}{
		{manager, "org.freedesktop.systemd1.Manager.StartUnit", []any{"ssh.service", "replace"}, "here"},
		{manager, "org.freedesktop.systemd1.Manager.StartUnit", []any{"cron.service", "replace"}, "there"},
		{manager, "org.freedesktop.systemd1.Manager.StartUnit", []any{"crond.service", "replace"}, "there"},
		{manager, "org.freedesktop.systemd1.Manager.StopUnit", []any{"redis@a.service", "replace"}, "there"},
		{manager, "org.freedesktop.systemd1.Manager.EnableUnitFiles", []any{[]string{"cron.service"}, false, false}, "here"},
		{manager, "org.freedesktop.systemd1.Manager.GetUnitFileState", []any{"cron.service"}, "here"},
		{manager, "org.freedesktop.systemd1.Manager.Reload", nil, "here"},
		{c.Object("org.freedesktop.systemd1", unitPath+"redis_40a_2eservice"), "org.freedesktop.DBus.Properties.GetAll", []any{""}, "there"},
		{c.Object("org.freedesktop.systemd1", unitPath+"ssh_2eservice"), "org.freedesktop.DBus.Properties.GetAll", []any{""}, "here"},
	} {
		var got string
		if err := call.object.CallWithContext(t.Context(), call.method, 0, call.args...).Store(&got); err != nil || got != call.want {
			t.Errorf("%s %v: %q, %v; want %q", call.method, call.args, got, err, call.want)
		}
	}
	err = manager.CallWithContext(t.Context(), "org.freedesktop.systemd1.Manager.StartUnit", 0, "lost.service", "replace").Err
	if err == nil || !strings.Contains(err.Error(), "systemd of node 9, where it runs") {
		t.Errorf("a node that is not reached: %v", err)
	}
	// All units are as the node says where they run; one that is not reached hides nothing.
	var units []unitStatus
	testkit.Must(t, manager.CallWithContext(t.Context(), "org.freedesktop.systemd1.Manager.ListUnitsByPatterns", 0, []string{}, []string{}).Store(&units))
	got := map[string]string{}
	for _, u := range units {
		got[u.Name] = u.Description
	}
	if want := map[string]string{"ssh.service": "here", "cron.service": "there (node 1)"}; len(units) != len(want) || !maps.Equal(got, want) {
		t.Errorf("all units: %v, want %v", units, want)
	}
	if !Elsewhere(got["cron.service"]) || Elsewhere(got["ssh.service"]) || Elsewhere("see (node one)") {
		t.Errorf("elsewhere: %q", got)
	}
	testkit.Must(t, c.Close())
	testkit.Must(t, l.Close())
	testkit.Must(t, <-served)
}

func TestRoutesOf(t *testing.T) {
	s := &api.ServiceState{Units: map[string]api.ServiceUnit{"a": {}, "b": {}, "c": {}}, Held: map[string][]id.Node{"a": {2}, "b": {3, 2}, "c": {3, 1}}}
	root := api.RootInfo{Node: 1}
	r := routesOf(s, 2, root)
	r.found.Others = []string{"cron.service"}
	for unit, want := range map[string]id.Node{"a.service": 0, "b.socket": 0, "c.timer": 3, "cron.service": 1, "ssh.service": 0} {
		if got := r.node(unit); got != want {
			t.Errorf("%s: node %d, want %d", unit, got, want)
		}
	}
	if r := routesOf(s, 1, root); r.Home != 0 || r.node("a.service") != 2 {
		t.Errorf("where the root is: %+v", r)
	}
}

// What systemd and clients say may be anything.
func FuzzReadMessage(f *testing.F) {
	f.Add([]byte("l\x01\x00\x01\x00\x00\x00\x00\x01\x00\x00\x00\x00\x00\x00\x00"))
	f.Add([]byte("B\x01\x00\x01\xff\xff\xff\xff\x01\x00\x00\x00\xff\xff\xff\xff"))
	f.Fuzz(func(t *testing.T, b []byte) {
		raw, err := readMessage(bufio.NewReader(bytes.NewReader(b)))
		if err != nil {
			return
		}
		if !bytes.HasPrefix(b, raw) {
			t.Errorf("%q became %q", b, raw)
		}
		if m := decode(raw); m != nil {
			_ = unitOf(m)
		}
	})
}
