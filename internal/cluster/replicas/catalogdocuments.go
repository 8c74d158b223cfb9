package replicas

import (
	"context"
	"errors"
	"time"

	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/cluster/replog"
)

// Document returns this node's current copy of the named document. Its Version is 0 if the document
// does not exist.
func (con *Controller) Document(name string) catalog.ConfigDocument {
	return con.catalog.state().Documents[name]
}

// DocumentsChanged returns a channel that is signaled when a document may have changed. Only one
// goroutine may receive from it.
func (con *Controller) DocumentsChanged() <-chan struct{} { return con.documents }

// documentRetryDelay is the delay before UpdateDocument retries an update that conflicted or had an
// unknown outcome.
const documentRetryDelay = 10 * time.Millisecond

// UpdateDocument changes a document with compare-and-swap. It calls the edit function with the
// current version to compute the next one. If another node changed the document first, it calls
// edit again. UpdateDocument returns the resulting document. The Document method on this node may
// still return the old version for a moment.
//
// If the document exists and edit leaves its Form and Text unchanged, nothing is written. If edit
// returns an error, UpdateDocument returns that error.
func (con *Controller) UpdateDocument(ctx context.Context, name string, edit func(now catalog.ConfigDocument) (catalog.ConfigDocument, error)) (catalog.ConfigDocument, error) {
	for {
		now := con.Document(name)
		next, err := edit(now)
		if err != nil || now.Version > 0 && next.Form == now.Form && next.Text == now.Text {
			return now, err
		}
		next.Version = now.Version + 1
		err = con.Change(ctx, &catalog.Change{Write: &catalog.WriteConfigDocument{Name: name, ConfigDocument: next}})
		if !errors.Is(err, catalog.ErrOutdated) && !errors.Is(err, replog.ErrUnknown) {
			return next, err
		}
		select { // give this node time to apply the newer version
		case <-time.After(documentRetryDelay):
		case <-ctx.Done():
			return now, err
		}
	}
}
