"""Each scenario causes a finding, follows its advice as printed, and sees it end."""
