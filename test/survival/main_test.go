package survival_test

import (
	"testing"

	"ssi/test/harness"
)

func TestMain(m *testing.M) { harness.Main(m) }
