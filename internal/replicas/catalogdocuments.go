package replicas

import (
	"context"
	"errors"
	"time"

	"github.com/millrace-mq/millrace/internal/catalog"
	"github.com/millrace-mq/millrace/internal/replog"
)

// Document gives the one with a name as this node has it.
func (d *Controller) Document(name string) catalog.ConfigDocument {
	return d.catalog.state().Documents[name]
}

// DocumentsChanged has a token when documents may have changed. It is for one goroutine.
func (d *Controller) DocumentsChanged() <-chan struct{} { return d.documents }

// rewritePause is the time between two attempts to change a document that others change too.
const rewritePause = 10 * time.Millisecond

// Rewrite changes a document: edit makes the next one of the one there is, and is called again if
// another node was faster. It gives what the document is then, which this node's Document may say a
// moment later. If edit gives the same text nothing is changed; its error ends it.
func (d *Controller) Rewrite(ctx context.Context, name string, edit func(now catalog.ConfigDocument) (catalog.ConfigDocument, error)) (catalog.ConfigDocument, error) {
	for {
		now := d.Document(name)
		next, err := edit(now)
		if err != nil || now.Version > 0 && next.Form == now.Form && next.Text == now.Text {
			return now, err
		}
		next.Version = now.Version + 1
		err = d.Change(ctx, &catalog.Change{Write: &catalog.WriteConfigDocument{Name: name, ConfigDocument: next}})
		if !errors.Is(err, catalog.ErrOutdated) && !errors.Is(err, replog.ErrUnknown) {
			return next, err
		}
		select { // until this node knows what it is now
		case <-time.After(rewritePause):
		case <-ctx.Done():
			return now, err
		}
	}
}
