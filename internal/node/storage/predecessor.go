package storage

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"

	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/platform/clock"
	"github.com/millrace-mq/millrace/internal/platform/vfs"
	"github.com/millrace-mq/millrace/internal/store/datadir"
)

// A restore, a recovery and a promotion give the data a new cluster ID. They leave a file with the
// previous one, which the first start moves into the catalog; see catalog.Lineage.

type predecessor struct {
	Cluster string `json:"cluster"`
	IsDrill bool   `json:"is_drill,omitempty"`
}

// savePredecessor writes the file, unless an earlier conversion has left one.
func savePredecessor(dir *datadir.Dir, p predecessor) error {
	if _, err := dir.Read(datadir.PredecessorFile); !errors.Is(err, vfs.ErrNotExist) || p == (predecessor{}) {
		return nil
	}
	text, err := json.Marshal(p)
	if err != nil {
		return err
	}
	return dir.Write(datadir.PredecessorFile, string(text)+"\n")
}

// recordPredecessor moves the file into the catalog.
func (s *Storage) recordPredecessor(ctx context.Context, c *clock.Clock) error {
	var p *predecessor
	if err := s.Dir.ReadJSON(datadir.PredecessorFile, &p); err != nil || p == nil {
		return err
	}
	if s.Lineage().ContinuedAt == 0 {
		l := s.Replicas.Table().FindLineage(p.Cluster)
		l.Cluster, l.ContinuedAt, l.IsDrill = s.identity.Cluster, c.Now(), l.IsDrill || p.IsDrill
		if l.IsDrill {
			l.Origin = l.Cluster
		}
		_, err := s.Replicas.UpdateDocument(ctx, catalog.LineageDocument, func(catalog.ConfigDocument) (catalog.ConfigDocument, error) {
			text, err := json.Marshal(l)
			return catalog.ConfigDocument{Text: string(text)}, err
		})
		if err != nil {
			return fmt.Errorf("failed to record which cluster this one continues: %w", err)
		}
	}
	return s.Dir.Remove(datadir.PredecessorFile)
}

// Lineage returns where the cluster's data comes from.
func (s *Storage) Lineage() catalog.Lineage {
	return s.Replicas.Table().FindLineage(s.identity.Cluster)
}
