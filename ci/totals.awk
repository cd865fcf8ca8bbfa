# Adds up the results in a log of ci/test or ci/quick. `least` is 1 after a failed phase, which may have run no test.
/^test result: / { passed += $4; failed += $6 }
# Cargo counts a test that has skipped itself as passed.
/SKIPPED \([0-9]+ so far\)/ { passed--; skipped++ }
/^Files=[0-9]+, Tests=/ { perl_tests = substr($2, 7) + 0 }
/^Result: PASS/ { passed += perl_tests }
/^[0-9]+ passed, [0-9]+ failed/ { passed += $1; failed += $3; skipped += $5 }
END { printf "%d passed, %d failed, %d skipped\n", passed, (failed > least ? failed : least), skipped }
