package membership

import (
	"strings"
	"testing"
)

// A development build sends no protocol versions. Its request never reaches the catalog.
func TestJoinOfDevelopmentBuildIsRefused(t *testing.T) {
	if _, err := new(LocalMember).handleJoin(t.Context(), &joinRequest{Supports: 3}); err == nil || !strings.Contains(err.Error(), "development build") {
		t.Errorf("got the error %v", err)
	}
}
