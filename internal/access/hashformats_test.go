package access

import (
	"errors"
	"fmt"
	"strings"
	"testing"
)

// importUser imports the user anna from CSV, and reads it back from the password file.
func importUser(t *testing.T, text, hexHash string) (*User, error) {
	b, err := ReadUserBatch(t.Context(), strings.NewReader(text), ImportOptions{Mode: ImportCreate, HexHash: hexHash})
	if err != nil {
		return nil, err
	}
	f := userFile("")
	err = b.Apply(f)
	return userFile(f.Changes()).Find("anna"), err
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
		decoy := h.withSalt(make([]byte, 63))
		if decoy.Check() != nil || decoy.cost() != h.cost() {
			t.Errorf("%s has the decoy %s", text, decoy)
		}
		u, err := importUser(t, fmt.Sprintf("username,password_hash\nanna,%q\n", text), "")
		if err != nil || u.Hash != h {
			t.Errorf("%s is imported as %v: %v", text, u, err)
		}
	}
}

func TestUnusableHashes(t *testing.T) {
	for _, text := range []string{
		"bcrypt_sha256$$2b$04$0RdHXLQLKl9Z8mfdoHVtY.6VLV5Jb4NFlqBNp37RZyYOEZU7Mw3.6",
		"md5$6XL0thslj4cVPVqVfzlzSi$3ae7a2cf42680695e978376304df1882",
		"$bcrypt-sha256$v=2,t=2b,r=4$ca7shhq8lbAW/8O.tUfbru$ly4elOoCM/yyhtzjuNXmNzx6hwSzrJO",
		"$6$PGliF6v8V.B6q9s1$.3hYSrM74w72AH0cotjKjHxcwZD9lcOMRsIjQZ9rLtBghJXK4om0E3G4gK8uiigDe2bVMuIOlskWQle8Z4l2n.",
		"{noop}sesame",
	} {
		err := convertFrameworkHash(text).Check()
		if !errors.Is(err, errHashFormat) {
			t.Errorf("%s: %v", text, err)
		}
	}
	for _, method := range []string{"scrypt:1000:8:1", "scrypt:2097152:8:1", "scrypt:4611686018427387904:8:1", "scrypt:16:0:1", "pbkdf2:sha256:0"} {
		if convertFrameworkHash(method+"$salt$"+strings.Repeat("ab", 32)).Check() == nil {
			t.Errorf("%s is accepted", method)
		}
	}
	h, err := new(database).hashOf(sqlRow{"": "!Ucv2S7PTGIMoZIdFdAcTLRg6m5eIhfbY21sI3l8L"})
	if h != "" || err != nil {
		t.Errorf("a Django account without a password has %q: %v", h, err)
	}
}

// Python's hashlib computed the sums.
func TestImportOfEMQXUsers(t *testing.T) {
	for format, sum := range map[string]string{
		"sha256:prefix":      "7a96018957519a51986d9426bb499e5ad3b2e03b342af41e6205a68b29dc6912",
		"sha256:suffix":      "a38fe59e3d040d478a79b89d1cd3648f7fca9d8ea2a115ae72998258cdc6ef94",
		"sha512:disable":     "bb947e9c96a5620c696bd175a1b28eea6337fa8ca6c3dd19efb65e2cb1a4dfee0256cc87c21589354f1a9f5887af5d23ce05d72a143ae2f1efea9c455bf3d056",
		"pbkdf2-sha256:4096": "76956fa89ee8eb0a90ab800784bfa39c53d3b5d677cd932315b7ef7f6af07956",
	} {
		text := "user_id,password_hash,salt,is_superuser\nanna," + sum + ",0a1b,true\n"
		u, err := importUser(t, text, format)
		if err != nil || !u.Superuser || !u.Hash.Verify([]byte("sesame")) || u.Hash.Verify([]byte("sesamo")) {
			t.Errorf("%s: %v, %v", format, u, err)
		}
		for _, wrong := range []string{"", "sha256", "sha256:sufix"} {
			_, err = importUser(t, text, wrong)
			if err == nil {
				t.Errorf("the algorithm %q is accepted", wrong)
			}
		}
	}
}
