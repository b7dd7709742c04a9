package config

import (
	"testing"

	"github.com/google/go-cmp/cmp"

	"ssi/internal/testkit"
)

func TestAddressForms(t *testing.T) {
	for _, c := range [][2]string{
		{`addr = "10.0.0.1"`, `addr = "10.0.0.1:1985"`},
		{`addr = " 10.0.0.1/24"`, `addr = "10.0.0.1:1985"`},
		{`addr = "fd00::1"`, `addr = "[fd00::1]:1985"`},
		{"addr = 'n1.example.org'\nlisten = '2000'", "addr = 'n1.example.org:2000'\nlisten = ':2000'"},
		{`listen = "[::]"`, `listen = "[::]:1985"`},
		{`web.listen = "*:443"`, `web.listen = ":443"`},
		{`web.listen = "localhost"`, `web.listen = "127.0.0.1:1986"`},
		{`web.names = ["[fd00::1]"]`, `web.names = ["fd00::1"]`},
		{`cvip.address = ["10.0.0.50/24"]`, `cvip.address = ["10.0.0.50"]`},
		{`netboot.router = "10.0.0.1/24"`, `netboot.router = "10.0.0.1"`},
		{`time.servers = ["[fd00::1]", "ntp:123"]`, `time.servers = ["fd00::1", "ntp:123"]`},
		{`interface = [{name = "a", address = ["[fd00::2]/64"], gateway = "[fd00::1]"}]`,
			`interface = [{name = "a", address = ["fd00::2/64"], gateway = "fd00::1"}]`},
	} {
		want, err := Parse("f", c[1])
		testkit.Must(t, err)
		if got, err := Parse("f", c[0]); err != nil || !cmp.Equal(got, want) {
			t.Errorf("%s differs from %s: %v", c[0], c[1], err)
		}
	}
	for _, text := range []string{`addr = "1985"`, `addr = "a b"`, `addr = "n1/24"`, `addr = "10.0.0.1/33"`,
		`addr = "10.0.0.1:"`, `addr = "http://n1"`, `listen = ""`, `listen = "0"`, `cvip.address = ["10.0.0.50:80"]`,
		`cvip.address = ["10.0.0.0/24"]`, `time.servers = [":123"]`} {
		if _, err := Parse("f", text); err == nil {
			t.Errorf("%s is accepted", text)
		}
	}
	if c, err := FromParams([]string{"ssi.addr=10.0.0.7"}); err != nil || c.Addr != "10.0.0.7:1985" {
		t.Errorf("ssi.addr: %q, %v", c.Addr, err)
	}
}

func FuzzCompleteAddr(f *testing.F) {
	f.Add("[fe80::1%eth0]:7")
	f.Add("10.0.0.1/24")
	f.Fuzz(func(t *testing.T, text string) {
		if once, err := CompleteAddr(text); err == nil {
			if twice, err := CompleteAddr(once); err != nil || twice != once {
				t.Errorf("%q becomes %q, then %q, %v", text, once, twice, err)
			}
		}
	})
}
