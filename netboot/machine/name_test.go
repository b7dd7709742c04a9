package machine

import (
	"slices"
	"strings"
	"testing"

	"ssi/internal/api"
	"ssi/internal/config"
	"ssi/internal/errno"
	"ssi/internal/testkit"
)

func TestHostNames(t *testing.T) {
	w := newWorld(t)
	for i, name := range []string{"GPU01", "n1.example.org"} {
		w.add(api.MachineSpec{MACs: []string{mac(i + 1).String()}, Name: name, Args: "quiet"})
		m := w.find(strings.ToUpper(name))
		if m.Name != name || m.Args != "quiet" {
			t.Errorf("%s is stored as %+v", name, *m)
		}
		book, err := w.table.Book()
		testkit.Must(t, err)
		wantErr(t, book.clone().put(&Machine{MACs: []MAC{mac(9)}, Name: strings.ToLower(name)}), errno.Exists, "belongs to")

		// An older leader builds the command line from the raw record, and an older machine reads only ssi.name.
		e, err := w.table.reg.Stale().Get(keyMachine(m.ID()))
		testkit.Must(t, err)
		var raw Machine
		testkit.Must(t, decode(e, &raw))
		words := config.Words("ssi.name=" + raw.Name + " " + raw.Args)
		if c, err := config.FromParams(words); err != nil || c.Name != name {
			t.Errorf("%q: name %q, %v", words, c.Name, err)
		}
		words = slices.DeleteFunc(words, func(s string) bool { return !strings.HasPrefix(s, "ssi.name=") })
		testkit.Must(t, config.CheckName(strings.TrimPrefix(words[len(words)-1], "ssi.name=")))
	}
	for _, name := range []string{"10.0.0.1", "a..b", "a.-b", "12", "best"} {
		wantErr(t, checkName(name), errno.Invalid, "not a valid machine name")
	}
}

func TestExtraColumns(t *testing.T) {
	text, err := config.Text("list",
		[]byte("Rack;MAC address;Name;Note;Note;Address\r7;52:54:00:00:00:10;GPU01;\"a;b\";c;10.0.0.3/24;spare\r"))
	testkit.Must(t, err)
	got, ignored, err := ParseList("list", text)
	if err != nil || len(got) != 1 || got[0].Name != "GPU01" || strings.Join(ignored, " ") != `"rack" "note" 7` {
		t.Errorf("%+v, ignored %v, %v", got, ignored, err)
	}
}

func TestColumnNames(t *testing.T) {
	const row = "\n52:54:00:00:00:10,GPU01,10.0.0.3"
	for _, text := range []string{
		"MAC Address,Hostname,IP Address" + row, "mac_address,Host name,IP" + row, "MAC-Address,host,ip_address" + row,
		"mac,name,address,hostname,ip" + row + ",other,10.0.0.4", "mac,hostname,ip,host" + row + ",other",
	} {
		if got, _, err := ParseList("list", text); err != nil || got[0].Name != "GPU01" || got[0].Address != "10.0.0.3" {
			t.Errorf("%q: %+v, %v", text, got, err)
		}
	}
	for _, text := range []string{row, "52:54:00:00:00:10 GPU01 r7", "52:54:00:00:00:10;GPU01", "mac name\n"} {
		_, _, err := ParseList("list", text)
		wantErr(t, err, errno.Invalid, "a table needs a first line such as mac,name")
	}
}
