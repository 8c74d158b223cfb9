package catalog

import (
	"math"
	"strconv"

	"github.com/millrace-mq/millrace/internal/store/feature"
)

// RevocationSweep is the name of the document that records the progress of deleting the queued
// messages that were withdrawn at feature.Base. Its text is the decimal bit mask of the session
// shards that are left, after which the backlogs follow. The text is empty if nothing is left.
const RevocationSweep = "revocation-sweep"

// beginRevocationSweep does nothing for a catalog without settings, such as a new one. Without ACL
// rules or external sources, a revocation has withdrawn nothing.
func (t *Table) beginRevocationSweep() {
	if t.Configuration.Current().Number == 0 {
		return
	}
	if t.Documents == nil {
		t.Documents = map[string]ConfigDocument{}
	}
	t.Documents[RevocationSweep] = ConfigDocument{Text: strconv.FormatUint(math.MaxUint64, 10), Version: 1}
}

// AwaitsRevocationSweep reports whether sessions or backlogs may hold messages that a revocation
// has withdrawn. Once false, the result stays false.
func (t *Table) AwaitsRevocationSweep() bool {
	return t.Level < feature.Keep || t.Documents[RevocationSweep].Text != ""
}
