package lint

import (
	"os"
	"regexp"
	"testing"
)

// The guarantees must stay short enough to be read. Rare cases belong on the reference page.
func TestGuaranteesAreShort(t *testing.T) {
	const maxWords = 1200
	text, err := os.ReadFile("../../docs/messaging/guarantees.md")
	if err != nil {
		t.Fatal(err)
	}
	if words := len(regexp.MustCompile(`\S*\w\S*`).FindAll(text, -1)); words > maxWords {
		t.Errorf("guarantees.md has %d words, at most %d wanted; move cases to docs/reference/guarantee-exceptions.md", words, maxWords)
	}
}
