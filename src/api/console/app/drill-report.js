// drill-report
