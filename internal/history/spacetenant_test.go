package history

import (
	"testing"

	"github.com/millrace-mq/millrace/internal/protocol/message"
)

func TestEqualUsernamesOfTwoTenantsHaveSeparateAccounts(t *testing.T) {
	var guard spaceGuard
	var acme, globex accounts
	m := &message.Message{Topic: []byte("t")}
	guard.admit(&acme, 0, "$tenants/acme/door", "gateway", m)
	guard.admit(&globex, 0, "$tenants/globex/door", "gateway", m)
	if acme.small[byUser] == globex.small[byUser] {
		t.Error("both users are charged to one account")
	}
}
