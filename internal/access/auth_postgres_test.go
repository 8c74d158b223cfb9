package access

import (
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	"github.com/millrace-mq/millrace/internal/access/users"
)

// importUser imports the user anna from CSV, and reads it back from the password file.
func importUser(t *testing.T, text string) (*users.User, error) {
	b, err := users.ReadBatch(t.Context(), strings.NewReader(text), users.ImportOptions{Mode: users.ImportCreate})
	if err != nil {
		return nil, err
	}
	path := filepath.Join(t.TempDir(), "users")
	if err := users.Edit(path, b.Apply); err != nil {
		return nil, err
	}
	source := readUsers(t, path)
	all, err := users.Parse(source.FileText, path)
	return all["anna"], err
}

// Django 3.2 and 6.0, Werkzeug 2.2 and 3.1, and passlib 1.7 wrote these hashes of "sesame". The
// last one is passlib's with the prefix of Spring Security.
func TestHashesOfWebFrameworks(t *testing.T) {
	for _, text := range []string{
		"pbkdf2_sha256$1000$TL2aPao1FxdDTUi3ZGul7V$5VJVrt0IXA/75MYfHw1mX/CvsQwi8f6M3YDTTwGfypY=",
		"pbkdf2_sha1$1000$SUbQj57OFfr3ZR1w9E5SwX$fGZNdIr2Qj+3wzc+ZUn//Ld2mq8=",
		"argon2$argon2id$v=19$m=1024,t=2,p=8$WlZXNFlEQlFRbFRFQ1NWbG1idVZBNA$08YXT4907OVMAd/bNDGI3w",
		"bcrypt$$2b$04$Y5Yh3ytz27kspDqxHFzptOTZFcwkjr4nZ2xFgYum3x3quYS49N62K",
		"pbkdf2:sha256:1000$QqOXW9tnh7H4JFJ9$d8a758a218466d6c4da7086d700dc3ffb970eeee0c0fa7144257400ef0244376",
		"pbkdf2:sha512:1000$07xPupJP92nk5QuD$40fa0123c5883dd144bccae19c32c685d9fb2e63eeaf0ef5f5e93f1f103a7becb798f33eccc243de60a42478c15938d762fe73ed9d11ea669321e10137399886",
		"$pbkdf2$1000$MAZgDOGc03rPOYfQ2nsPwQ$0j9sPF9eSIB1hRxBx.auNKepbh4",
		"$pbkdf2-sha256$1000$C0HI2RvjvFeq9V7L.d/73w$0sxTmpBtxYbdYLwxEBq8PfBHCfWvJMcmwsLh9mhlQ40",
		"$pbkdf2-sha512$1000$MYZwjrF2bo2xtjbm3Ns7Bw$KrN5tm3IoH6W37oEJZhyw1/nHgYnEKrRFdjXVlQw4cSiNrkv/hHd/KJXWM5YnCI0XuszdXWEpC3.IyTXGiVqHA",
		"$2b$04$RR2W0rurp6S7cmAPxqnDQ.Z1NeeLdwHFDK4mBmE0bxsvMn6D7z2f2",
		"$scrypt$ln=8,r=8,p=1$Sqn1HgMAgLA2phTiHKN0rg$IJUUTBpfmXRtAuIcNe9e1n9Wm4UVfN05UvTZd99W8zg",
		"$argon2id$v=19$m=1024,t=2,p=8$k1IKIaQUAmDsPUdIyTmnVA$Eb/6keoFwyGXc1qw5+z5YA",
		"scrypt$16384$FQJkHEh1b6rftw8e0kCNQC$8$5$SBVZ7qz4SBQPbs7w7qEro0WPtmRSTk7gyR8yNCJCO6jmU1gz7DN0ZrAAWM/5GdUSSZyPpPUQyMh44W60t/6pyA==",
		"scrypt:32768:8:1$ymadCzk6JDkpyINt$6b3e493825734b3ab0eeb782d1c5ffe38daa863a08c95e1a62ccc058d68b65f59f27530ebd1235b338bb2c54d16fe611d9dce5de5cb6d8beacc2a2b5af9d0470",
		"{bcrypt}$2b$04$RR2W0rurp6S7cmAPxqnDQ.Z1NeeLdwHFDK4mBmE0bxsvMn6D7z2f2",
	} {
		h, err := new(database).hashOf(sqlRow{"": text})
		if err != nil || !h.Verify([]byte("sesame")) || h.Verify([]byte("sesamo")) {
			t.Errorf("%s does not accept exactly its password: %v", text, err)
			continue
		}
		decoy := h.WithSalt(make([]byte, 63))
		if decoy.Check() != nil || decoy.Cost() != h.Cost() {
			t.Errorf("%s has the decoy %s", text, decoy)
		}
		u, err := importUser(t, fmt.Sprintf("username,password_hash\nanna,%q\n", text))
		if err != nil || u.Hash != h {
			t.Errorf("%s is imported as %v: %v", text, u, err)
		}
	}
}

func TestAccountWithoutPassword(t *testing.T) {
	h, err := new(database).hashOf(sqlRow{"": "!Ucv2S7PTGIMoZIdFdAcTLRg6m5eIhfbY21sI3l8L"})
	if h != "" || err != nil {
		t.Errorf("a Django account without a password has %q: %v", h, err)
	}
}
