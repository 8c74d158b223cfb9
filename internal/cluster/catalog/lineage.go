package catalog

import "encoding/json"

// LineageDocument names the document that holds a Lineage, as JSON.
const LineageDocument = "lineage"

// Lineage says which cluster a restored, recovered or promoted one continues.
type Lineage struct {
	Cluster string `json:"cluster"` // the cluster that it describes
	// Origin is the ID of the first cluster with this data. Other systems know the broker by it.
	Origin string `json:"origin"`
	// ContinuedAt is the node time of the cluster's first start, or 0 if it continues no other.
	ContinuedAt int64 `json:"continued_at"`
	// IsDrill marks a copy that runs next to its original, and therefore runs no connectors.
	IsDrill bool `json:"is_drill,omitempty"`
}

// FindLineage returns the lineage of the cluster with the given ID. Without a document for that ID,
// the cluster is its own origin.
func (t *Table) FindLineage(cluster string) Lineage {
	var l Lineage
	if json.Unmarshal([]byte(t.Documents[LineageDocument].Text), &l) != nil || l.Cluster != cluster {
		return Lineage{Cluster: cluster, Origin: cluster}
	}
	return l
}
