"""The benchmarks behind ``docs/performance.rst``. They need Linux."""
