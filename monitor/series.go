package monitor

import (
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"

	dto "github.com/prometheus/client_model/go"
	"github.com/prometheus/common/expfmt"
)

// series adds samples that have the same labels.
type series struct {
	families map[string]*dto.MetricFamily
	labels   []*dto.LabelPair
}

func newSeries() series { return series{families: map[string]*dto.MetricFamily{}} }

// with has one more label.
func (s series) with(name string, value any) series {
	s.labels = append(slices.Clip(s.labels),
		&dto.LabelPair{Name: &name, Value: new(strings.ToValidUTF8(fmt.Sprint(value), "\uFFFD"))})
	return s
}

type number interface {
	~int | ~int64 | ~uint16 | ~uint32 | ~uint64 | ~float64
}

// add adds a sample of ssi_NAME, which is a counter if that ends in _total.
func add[N number](s series, name string, value N, help string) {
	m, kind := &dto.Metric{Label: s.labels}, dto.MetricType_GAUGE
	if strings.HasSuffix(name, "_total") {
		m.Counter, kind = &dto.Counter{Value: new(float64(value))}, dto.MetricType_COUNTER
	} else {
		m.Gauge = &dto.Gauge{Value: new(float64(value))}
	}
	if s.families[name] == nil {
		s.families[name] = &dto.MetricFamily{Name: new("ssi_" + name), Help: &help, Type: &kind}
	}
	s.families[name].Metric = append(s.families[name].Metric, m)
}

func one(is bool) int {
	if is {
		return 1
	}
	return 0
}

func (s series) write(w io.Writer) error {
	for _, name := range slices.Sorted(maps.Keys(s.families)) {
		if _, err := expfmt.MetricFamilyToText(w, s.families[name]); err != nil {
			return err
		}
	}
	return nil
}
