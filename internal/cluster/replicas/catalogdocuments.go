package replicas

import (
	"context"
	"errors"
	"math/rand/v2"
	"time"
	"unicode/utf8"

	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/cluster/replog"
	"github.com/millrace-mq/millrace/internal/platform/clock"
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
		if err != nil || now.Version > 0 && next.Form == now.Form && next.Text == now.Text && len(next.Tail) == len(now.Tail) {
			return now, err
		}
		next.Version = now.Version + 1
		err = con.writeInParts(ctx, catalog.WriteConfigDocument{Name: name, ConfigDocument: next})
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

// WriteDocument makes one write of any size, and waits until this node has applied it. It returns
// catalog.ErrOutdated if another write has taken its version.
func (con *Controller) WriteDocument(ctx context.Context, w catalog.WriteConfigDocument) error {
	err := con.writeInParts(ctx, w)
	for errors.Is(err, replog.ErrUnknown) && clock.Sleep(ctx, documentRetryDelay) {
		err = con.writeInParts(ctx, w)
	}
	if err != nil && !errors.Is(err, catalog.ErrOutdated) {
		return err
	}
	d := con.Document(w.Name)
	for ; d.Version < w.Version; d = con.Document(w.Name) {
		if !clock.Sleep(ctx, time.Millisecond) {
			return err
		}
	}
	// An attempt with an unknown outcome may have succeeded.
	if i := len(d.Tail) - 1 - int(d.Version-w.Version); i >= 0 && d.Tail[i] == w.Text || i == -1 && d.Text == w.Text {
		return nil
	}
	return err
}

func (con *Controller) writeInParts(ctx context.Context, w catalog.WriteConfigDocument) error {
	maxPart := min(1<<20, con.o.Logs.MaxCommand()/8) // JSON takes up to six bytes for one
	if len(w.Text) > maxPart {
		w.Upload = rand.Uint64()
	}
	for rest := w.Text; ; w.Part++ {
		n := min(len(rest), maxPart)
		for n < len(rest) && n < maxPart+utf8.UTFMax && !utf8.RuneStart(rest[n]) {
			n++
		}
		w.Text, w.More, rest = rest[:n], n < len(rest), rest[n:]
		if err := con.Change(ctx, &catalog.Change{Write: &w}); err != nil || !w.More {
			return err
		}
	}
}

// essentialDocuments can be written on a low disk. Operators need them to stop and delete whatever
// has filled it, and a restored node needs its lineage to start.
var essentialDocuments = []string{epochsDocument, catalog.HistoryDeletions, catalog.Bans, catalog.APIKeys, catalog.Users, catalog.Losses, catalog.LineageDocument}
