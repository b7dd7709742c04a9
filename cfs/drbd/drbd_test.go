package drbd

import (
	"maps"
	"testing"
)

const procDRBD = `version: 8.4.11 (api:1/proto:86-101)

 1: cs:Unconfigured
 2: cs:StandAlone ro:Primary/Unknown ds:UpToDate/DUnknown   s-----
    ns:0 nr:0 dw:0 dr:0 al:0 bm:0 lo:10 pe:0 ua:0 ap:0 ep:1 wo:f oos:0

100: cs:SyncTarget ro:Secondary/Primary ds:Inconsistent/UpToDate C r----s
    ns:0 nr:8 dw:8 dr:0 al:0 bm:0 lo:0 pe:0 ua:0 ap:0 ep:1 wo:d oos:2048
	[=>..................] sync'ed: 12.5% (2048/2056)K
`

func TestStates(t *testing.T) {
	want := map[Device]State{
		2: {Connection: StandAlone, Primary: true, Disk: UpToDate, PeerDisk: "DUnknown", Suspended: true, DiskInUse: true},
		100: {Connection: "SyncTarget", PeerPrimary: true, Disk: "Inconsistent", PeerDisk: UpToDate, OutOfSync: 2 << 20,
			FlushFailed: true},
	}
	if got := parseStates(procDRBD); !maps.Equal(got, want) {
		t.Errorf("%+v", got)
	}
}

func FuzzParse(f *testing.F) {
	f.Add([]byte(procDRBD), uint32(1<<30))
	f.Fuzz(func(t *testing.T, b []byte, size uint32) {
		parseStates(string(b))
		var block [superblockSize]byte
		copy(block[:], b)
		if d := parseDisk(&block, int64(size)); d.Room < 0 || d.Room > int64(size) {
			t.Errorf("%+v of %d bytes", d, size)
		}
	})
}
