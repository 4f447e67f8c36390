module tombolo.test/tokens

go 1.27.0

require github.com/c2sp/wycheproof v0.0.0-20260902155932-3fa63dd0344a
