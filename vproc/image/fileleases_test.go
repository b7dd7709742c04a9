package image

import "testing"

func TestHasBreaker(t *testing.T) {
	const locks = `1: LEASE  BREAKING  UNLCK 70 00:76:9 0 EOF
2: FLOCK  ADVISORY  WRITE 71 00:76:9 0 EOF
2: -> FLOCK  ADVISORY  WRITE 72 00:76:9 0 EOF
3: LEASE  BREAKING  READ 73 00:76:90 0 EOF
3: -> LEASE  BREAKER   READ 74 <none>:0 0 EOF
`
	for file, want := range map[string]bool{"00:76:9": false, "00:76:90": true, "00:76:1": false} {
		if got := hasBreaker(locks, file); got != want {
			t.Errorf("hasBreaker(%s) = %v, want %v", file, got, want)
		}
	}
}
