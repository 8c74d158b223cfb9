package admin

import (
	"testing"

	"github.com/millrace-mq/millrace/internal/store/sessionstore"
)

func TestSessionDeletionNeedsTheOwner(t *testing.T) {
	q := &clientsRPCRequest{Client: "valve", Disconnect: true, Ends: true}
	own := uint64(1) << sessionstore.ShardOf(q.Client)
	for name, c := range map[string]struct {
		response     clientsRPCResponse
		missing      []string
		found, fails bool
	}{
		"deleted by the owner":    {clientsRPCResponse{Found: true, Shards: own}, []string{"n3"}, true, false},
		"not committed":           {clientsRPCResponse{Found: true, Uncommitted: true, Shards: own}, nil, false, true},
		"found, but no owner":     {clientsRPCResponse{Found: true, Shards: ^own}, []string{"n3"}, false, true},
		"not found, and no owner": {clientsRPCResponse{Shards: ^own}, []string{describeOwners(own)}, false, true},
		"not found anywhere":      {clientsRPCResponse{Shards: own}, nil, false, false},
	} {
		found, err := q.changeOutcome([]nodeResponse[clientsRPCResponse]{{"n1", &c.response}}, c.missing)
		if found != c.found || (err != nil) != c.fails {
			t.Errorf("%s: got %v, %v", name, found, err)
		}
	}
}
