package catalog

import (
	"testing"

	"github.com/millrace-mq/millrace/internal/store/feature"
)

func TestOnlyAnUpgradeSweepsRevocations(t *testing.T) {
	for _, isUpgrade := range []bool{false, true} {
		s := Empty()
		if isUpgrade {
			s.Configuration.Versions = []*ConfigVersion{{Number: 1}}
		}
		if !s.AwaitsRevocationSweep() {
			t.Error("revocations withdraw nothing at the base level")
		}
		if err := s.raiseLevel(&RaiseLevel{Level: feature.Keep}); err != nil || s.AwaitsRevocationSweep() != isUpgrade {
			t.Errorf("upgrade %t: got %v, %v", isUpgrade, s.Documents, err)
		}
		clear(s.Documents)
		if err := s.raiseLevel(&RaiseLevel{Level: feature.Keep}); err != nil || s.AwaitsRevocationSweep() {
			t.Errorf("a repeated raise: got %v, %v", s.Documents, err)
		}
	}
}
