package support

import (
	"strings"
	"testing"
)

func TestRedact(t *testing.T) {
	for _, text := range []string{
		"cifs rw,user=a,password=hush,hush end", `"options": "name=admin,secret=hush+/==", end`, `PASSWD="hush hush" end`,
		`cmdline = "a.token=\"hush hush\" end"`, "key='hush hush' end", "https://me:hush@hush@host/end", "username=me%hush end",
		"-----BEGIN EC PRIVATE KEY-----\nhush\n-----END EC PRIVATE KEY-----end", "ssi1-hushhushhushhush_hush end",
		"Authorization: Bearer hush end", "netroot=iscsi:me:hush@host end",
	} {
		if got := Redact(text); strings.Contains(got, "hush") || !strings.Contains(got, "end") {
			t.Errorf("%s becomes %s", text, got)
		}
	}
	const plain = `root=LABEL=ssi ssi.cluster=http://10.0.0.1:8067 "tokens": 3, key = "/etc/ssi/web.key"`
	if got := Redact(plain); got != plain {
		t.Errorf("no secret becomes %s", got)
	}
	if got := string(withoutArguments([]byte("tls.(*Conn).f(0x5ec, {0x1, ...})\n"))); got != "tls.(*Conn).f\n" {
		t.Errorf("a frame becomes %q", got)
	}
}
