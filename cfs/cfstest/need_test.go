package cfstest

import "testing"

// NeedNamespace skips a test that mounts by itself, unless that stays in a private namespace.
func NeedNamespace(t testing.TB) { need(t, Options{FS: "tmpfs"}) }
