package lifecycle_test

import (
	"testing"

	"ssi/vproc/rexec/lifecycle"
)

// write applies a record to the content of a history file.
func write(file []byte, r lifecycle.Record) []byte {
	file = append(file, make([]byte, max(int(r.Offset)+len(r.Data)-len(file), 0))...)
	copy(file[r.Offset:], r.Data)
	return file
}

func TestHistoryKeepsTheNewestTokens(t *testing.T) {
	const total, kept = 40000, 1 << 14
	token := func(n int) lifecycle.Token { return lifecycle.Token{1, byte(n), byte(n >> 8)} }
	var file []byte
	var s *lifecycle.Sessions[bool]
	for n := range total {
		if n%7000 == 0 {
			s = lifecycle.NewSessions[bool](append(file, "a partial record"...))
		}
		r, _ := s.Spend(token(n))
		file = write(file, r)
	}
	for n := range total {
		if spent := s.Admit(token(n), true, false) == lifecycle.Repeat; spent != (n >= total-kept) {
			t.Fatalf("token %d: spent = %v", n, spent)
		}
	}
	if len(file) > 512<<10 {
		t.Errorf("the file has %d bytes", len(file))
	}
}
