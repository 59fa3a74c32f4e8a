from django.db import migrations, models


class Migration(migrations.Migration):
    operations = [
        migrations.CreateModel(
            "Order",
            [
                ("id", models.BigAutoField(primary_key=True)),
                ("created", models.DateTimeField(auto_now_add=True)),
                ("shipped", models.BooleanField(default=False)),
            ],
        )
    ]
