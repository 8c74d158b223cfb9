package admin

import (
	"cmp"
	"context"
	"encoding/hex"
	"encoding/json"
	"maps"
	"slices"
	"strings"

	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/cluster/replicas"
	"github.com/millrace-mq/millrace/internal/node/adminauth"
)

// Logouts and cache invalidations change only memory, and go directly to each node. If a node
// misses one, it is also recorded in the catalog, where the node finds it when it catches up.

const (
	// Both documents are JSON objects whose values are node times in milliseconds.
	logoutsDocument       = "missed-logouts"       // by hexadecimal token hash
	invalidationsDocument = "missed-invalidations" // by node name
	// maxMissedChanges limits the entries of each document. Beyond it, the oldest are discarded.
	maxMissedChanges = 1000
)

func decodeMissed(d catalog.ConfigDocument) map[string]int64 {
	all := map[string]int64{}
	_ = json.Unmarshal([]byte(d.Text), &all) // the document is empty before the first entry
	return all
}

// recordMissed adds or updates entries of a document. It needs a majority of the nodes.
func (nc *NodeComponents) recordMissed(ctx context.Context, document string, keys ...string) error {
	ctx, cancel := context.WithTimeout(ctx, peerRPCTimeout)
	defer cancel()
	_, err := nc.Replicas.UpdateDocument(ctx, document, func(now catalog.ConfigDocument) (catalog.ConfigDocument, error) {
		all := decodeMissed(now)
		for _, key := range keys {
			all[key] = max(all[key]+1, nc.Clock.Now())
		}
		byAge := slices.SortedFunc(maps.Keys(all), func(a, b string) int { return cmp.Compare(all[a], all[b]) })
		for _, key := range byAge[:max(0, len(byAge)-maxMissedChanges)] {
			delete(all, key)
		}
		text, err := json.Marshal(all)
		return catalog.ConfigDocument{Text: string(text)}, err
	})
	return err
}

// isLoggedOut reports whether the catalog records a logout for the token.
func (nc *NodeComponents) isLoggedOut(key adminauth.TokenHash) bool {
	return nc.Member != nil && strings.Contains(nc.Replicas.Document(logoutsDocument).Text, hex.EncodeToString(key[:]))
}

// LastMissedInvalidation returns a value that changes whenever the named node has missed a request
// to discard cached answers. The node must then discard all of them.
func LastMissedInvalidation(all *replicas.Controller, node string) int64 {
	return decodeMissed(all.Document(invalidationsDocument))[node]
}
